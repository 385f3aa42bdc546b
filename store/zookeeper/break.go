package zookeeper

import (
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"github.com/go-zookeeper/zk"

	"github.com/holdfast-go/holdfast/store/queue"
)

// A release that is retried, and finds its node gone, must know whether an earlier try has deleted it or a Break. So a Break leaves a
// mark: a line with the node's name in the data of the lock's node. A node of its own would end with the operator's session, or never.
// The mark ends with the lock's node, some time after the lock has become idle.

const (
	markPrefix = "\n~broken "
	maxMarks   = 64 // of one lock; the latest stay
)

// Delete implements [queue.Backend].
func (b backend) Delete(ctx context.Context, e queue.Entry) (bool, error) {
	maybeDeleted := false
	return b.retry(ctx, func(c *connection) (bool, error) {
		err := c.deleteAndMark(e)
		maybeDeleted = maybeDeleted || mayHaveRun(err)
		if isConflict(err) {
			return maybeDeleted && errors.Is(err, zk.ErrNoNode), nil
		}
		return err == nil, err
	})
}

// deleteAndMark deletes the node of e if it is unchanged, and leaves a mark where that is possible.
func (c *connection) deleteAndMark(e queue.Entry) error {
	write := func(ops ...any) error {
		return c.send(true, func(client *zk.Conn) error { _, err := client.Multi(ops...); return err })
	}
	parent, remove := path.Dir(e.Name), &zk.DeleteRequest{Path: e.Name, Version: int32(e.Version)}
	if isDigest(path.Base(parent)) { // List takes all of its data for the key.
		return write(remove)
	}
	data, stat, err := c.get(parent)
	if err != nil {
		return err
	}
	lines := append(strings.Split(string(data), markPrefix), path.Base(e.Name))
	lines = slices.Delete(lines, 1, max(1, len(lines)-maxMarks))
	err = write(remove, &zk.SetDataRequest{Path: parent, Data: []byte(strings.Join(lines, markPrefix)), Version: stat.Version})
	if err != nil && !isConflict(err) && !mayHaveRun(err) { // A permission or a quota must not stop the operator.
		return write(remove)
	}
	return err
}

// wasBroken reports whether a Break has deleted a node. The server must know that the node is gone.
func (c *connection) wasBroken(node string) (bool, error) {
	data, err := c.text(path.Dir(node))
	return slices.Contains(strings.Split(data, markPrefix)[1:], path.Base(node)), err
}
