package stage

import (
	"errors"
	"fmt"
)

// Overtake pauses a first worker when it is "ready" for its action, lets a second one do all its work,
// and then lets the first one finish.
func (s *Stage) Overtake(action string, env ...string) error {
	first, err := s.Start("first", env...)
	if err != nil {
		return err
	}
	if err := errors.Join(first.Until("ready"), first.Pause()); err != nil {
		return err
	}
	s.Say("first:  stopped by SIGSTOP, between its last check and its %s", action)

	second, err := s.Start("second", env...)
	if err != nil {
		return err
	}
	if err := errors.Join(second.Until("ready"), second.Finish()); err != nil {
		return err
	}
	s.Say("first:  goes on (SIGCONT)")
	return errors.Join(first.Continue(), first.Finish())
}

// CheckStock prints what is left after two workers have tried to sell the only item. It must be oversold
// without fencing tokens, and not with them.
func (s *Stage) CheckStock(stock int, fenced bool) error {
	s.Say("stock is %d", stock)
	switch {
	case fenced && stock != 0:
		return fmt.Errorf("the stock is %d with tokens", stock)
	case !fenced && stock != -1:
		return fmt.Errorf("the stock is %d without tokens: nothing was oversold", stock)
	case !fenced:
		s.Say("one item was sold twice")
	}
	return nil
}
