package zookeeper

import (
	"errors"
	"fmt"
	"slices"

	"github.com/go-zookeeper/zk"

	"github.com/holdfast-go/holdfast"
)

// refused are answers of the ensemble that waiting does not heal.
var refused = []error{zk.ErrNoAuth, zk.ErrAuthFailed, zk.ErrInvalidACL, zk.ErrBadArguments, zk.ErrInvalidPath,
	zk.ErrNoChildrenForEphemerals, zk.ErrAPIError, zk.ErrInvalidFlags}

// unnamed are answers that the client has no errors for, by what it writes instead. They say that a request was not done.
var unnamed = map[string]error{
	"unknown error: -6": final(errors.New("the server does not support container nodes: use ZooKeeper 3.5 or later")),
	"unknown error: -120": final(errors.New("the server gives local sessions, which cannot hold locks: " +
		"set localSessionsUpgradingEnabled=true there")),
	"unknown error: -124": final(errors.New("the ensemble requires authentication: " +
		"pass credentials for its scheme to WithAuth; SASL is not supported")),
	"unknown error: -125": errors.New("a quota of the ensemble for these nodes is used up; raise ZooKeeper's quota on the path of the locks"),
}

// answers are the other errors that come from the ensemble and say that a request was not done.
var answers = []error{zk.ErrNoNode, zk.ErrNodeExists, zk.ErrNotEmpty, zk.ErrBadVersion}

// callError is an error of a request, classified for the Locker.
type callError struct {
	error
	final, mayHaveRun bool
}

func (e *callError) Unwrap() error { return e.error }

// Final reports whether waiting cannot heal it.
func (e *callError) Final() bool { return e.final }

// MayHaveRun reports whether what was asked may have been done.
func (e *callError) MayHaveRun() bool { return e.mayHaveRun }

func final(err error) error     { return &callError{error: err, final: true} }
func unsent(err error) error    { return &callError{error: err} }
func uncertain(err error) error { return &callError{error: err, mayHaveRun: true} }

// isFinal reports whether waiting cannot heal err.
func isFinal(err error) bool {
	e, ok := errors.AsType[*callError](err)
	return ok && e.final
}

// isConflict reports whether a write has failed because its nodes have changed since they were read.
func isConflict(err error) bool {
	return errors.Is(err, zk.ErrBadVersion) || errors.Is(err, zk.ErrNoNode) || errors.Is(err, zk.ErrNodeExists)
}

// classify tells the errors of the client apart.
func classify(err error) error {
	is := func(target error) bool { return errors.Is(err, target) }
	switch {
	case slices.ContainsFunc(refused, is):
		return final(err)
	case unnamed[err.Error()] != nil:
		return unnamed[err.Error()]
	case slices.ContainsFunc(answers, is):
		return err
	case is(zk.ErrNoServer):
		return unsent(err)
	}
	return uncertain(err)
}

// errNewSession: the session has expired while a request was on its way.
var errNewSession = uncertain(errors.New("the ZooKeeper session expired during the call"))

func invalid(format string, args ...any) error {
	return fmt.Errorf("zookeeper: %s: %w", fmt.Sprintf(format, args...), holdfast.ErrInvalid)
}

// mayHaveRun reports whether a request that failed with err may have been done.
func mayHaveRun(err error) bool {
	e, ok := errors.AsType[*callError](err)
	return ok && e.mayHaveRun
}

// optionName names the value of a StoreOption for an error. It never shows the value, which may hold a password.
func optionName(value any) string {
	if named, ok := value.(interface{ OptionName() string }); ok {
		return named.OptionName()
	}
	return fmt.Sprintf("StoreOption(%T)", value)
}
