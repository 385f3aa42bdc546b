package main

import (
	"errors"
	"fmt"
	"strconv"
	"time"
)

// parseDuration is time.ParseDuration, with errors that tell what to type.
func parseDuration(text string) (time.Duration, error) {
	d, err := time.ParseDuration(text)
	if err == nil {
		return d, nil
	}
	if _, err := strconv.ParseFloat(text, 64); err == nil {
		return 0, fmt.Errorf("the unit is missing: %[1]ss or %[1]sm?", text)
	}
	return 0, errors.New("must be a duration such as 10s, 5m or 1h30m")
}

func parseNumber(text string) (int, error) {
	n, err := strconv.Atoi(text)
	if err != nil {
		return 0, errors.New("must be a whole number")
	}
	return n, nil
}

// optionalFlag sets a value of which 0 must not pass for a flag that was left out.
func optionalFlag[T any](to **T, parse func(string) (T, error)) func(string) error {
	return func(text string) error {
		v, err := parse(text)
		*to = &v
		return err
	}
}

// durationFlag sets a duration. Whether it makes sense is looked at later.
func durationFlag(to *time.Duration) func(string) error {
	return func(text string) (err error) {
		d, err := parseDuration(text)
		if err == nil {
			*to = d
		}
		return err
	}
}

// nonNegativeDurationFlag sets a duration for which less than 0 has a meaning of ours.
func nonNegativeDurationFlag(to *time.Duration) func(string) error {
	return func(text string) error {
		d, err := parseDuration(text)
		if err == nil && d < 0 {
			err = errors.New("must be a duration of at least 0")
		}
		if err == nil {
			*to = d
		}
		return err
	}
}

// exitCodeFlag sets an exit code.
func exitCodeFlag(to *int) func(string) error {
	return func(text string) error {
		n, err := strconv.ParseUint(text, 10, 8)
		if err != nil {
			return errors.New("must be a number from 0 to 255")
		}
		*to = int(n)
		return nil
	}
}
