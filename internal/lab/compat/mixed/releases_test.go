package main

import (
	"flag"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/holdfast-go/holdfast/internal/lab/compat"
)

var releasesFlag = flag.String("releases", "",
	`the releases to test: "all", or one name such as "release3" (default: the first of each format, and the latest)`)

// firstOfFormat lists the releases that introduced a format of stored data, by their names.
var firstOfFormat = []string{
	"release1",  // 723e6a7
	"release2",  // 947a724
	"release3",  // ac59519
	"release4",  // f58029e
	"release5",  // a28e618
	"release6",  // 96f6543
	"release7",  // b4fa4b6
	"release8",  // 5de06f1
	"release15", // 083d106
}

// selectReleases returns those of the releases that a value of -releases selects. The last one must be the latest.
func selectReleases(releases []compat.Release, selection string) (selected []compat.Release) {
	for i, release := range releases {
		isDefault := slices.Contains(firstOfFormat, release.Name) || i == len(releases)-1
		if selection == "all" || selection == release.Name || (selection == "" && isDefault) {
			selected = append(selected, release)
		}
	}
	return selected
}

// releasesSince returns the releases to test, from the one with this number on. Each takes long to compile.
func releasesSince(t *testing.T, number int) []compat.Release {
	require.NotEmpty(t, selectReleases(compat.Releases(), *releasesFlag), "-releases %s names no release", *releasesFlag)
	return selectReleases(compat.Since(number), *releasesFlag)
}

func TestSelectReleases(t *testing.T) {
	releases := compat.Releases()[6:17]
	for selection, want := range map[string][]compat.Release{
		"":         {releases[0], releases[1], releases[8], releases[10]},
		"all":      releases,
		"release9": {releases[2]},
		"release1": nil,
	} {
		require.Equal(t, want, selectReleases(releases, selection), "-releases %q", selection)
	}
}
