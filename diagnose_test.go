package holdfast

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"
)

func TestLevels(t *testing.T) {
	for l, text := range map[Level]string{DiagnosisOK: "ok", DiagnosisWarning: "warning", DiagnosisBad: "bad"} {
		require.Equal(t, text, l.String())
	}
	require.Equal(t, "level(3)", Level(3).String())
	_, err := json.Marshal(Finding{Level: -1})
	require.ErrorIs(t, err, ErrInvalid)
	require.ErrorIs(t, json.Unmarshal([]byte(`{"level":"worse"}`), &Finding{}), ErrInvalid)
	require.NoError(t, (*Diagnosis)(nil).Err())
	require.NoError(t, (&Diagnosis{[]Finding{{Level: DiagnosisWarning}}}).Err())
	err = (&Diagnosis{[]Finding{{"a:1", "x", DiagnosisBad, "One."}, {"b:1", "x", DiagnosisOK, "Two."}, {"b:1", "y", DiagnosisBad, "Three."}}}).Err()
	require.ErrorIs(t, err, ErrUnavailable)
	require.EqualError(t, err, "holdfast: not fit for locks: a:1: x: One; b:1: y: Three")
}

func TestDiagnoseRefusesNonsense(t *testing.T) {
	c := unusedClient(t)
	isInvalid := func(d *Diagnosis, err error) {
		t.Helper()
		require.ErrorIs(t, err, ErrInvalid)
		require.Nil(t, d)
	}
	isInvalid(Diagnose(nil, c)) //nolint:staticcheck // it is refused
	isInvalid(Diagnose(t.Context(), nil))
	isInvalid(Diagnose(t.Context(), (*redis.Client)(nil)))
	isInvalid(Diagnose(t.Context(), c, nil))
	isInvalid(Diagnose(t.Context(), c, WithPrefix(strings.Repeat("x", 1<<20))))
	isInvalid(Diagnose(t.Context(), c, WithPrefix("x}"), WithFencing()))
}
