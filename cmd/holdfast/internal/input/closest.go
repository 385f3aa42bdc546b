package input

import (
	"maps"
	"slices"
	"strings"
)

// Closest returns the meaning of the word that typed most resembles, or "" if it resembles none.
func Closest(typed string, meanings map[string]string) string {
	const minAbbreviation, maxLength = 3, 40
	if len(typed) > maxLength {
		return ""
	}
	typed = strings.ToLower(strings.TrimSpace(typed))
	best, bestDistance := "", len(typed)/3+1
	for _, word := range slices.Sorted(maps.Keys(meanings)) {
		distance := editDistance(typed, word)
		if len(typed) >= minAbbreviation && strings.HasPrefix(word, typed) {
			distance = min(distance, 1)
		}
		isName := meanings[word] == word // wins a tie with a synonym
		if distance < bestDistance || (distance == bestDistance && isName && best != "" && meanings[best] != best) {
			best, bestDistance = word, distance
		}
	}
	return meanings[best]
}

// editDistance counts the insertions, deletions, replacements and swaps of neighbors that turn a into b.
func editDistance(a, b string) int {
	d := make([][]int, len(a)+1)
	for x := range d {
		d[x] = make([]int, len(b)+1)
		for y := range d[x] {
			if x == 0 || y == 0 {
				d[x][y] = x + y
				continue
			}
			replace := d[x-1][y-1]
			if a[x-1] != b[y-1] {
				replace++
			}
			d[x][y] = min(replace, d[x-1][y]+1, d[x][y-1]+1)
			if x > 1 && y > 1 && a[x-1] == b[y-2] && a[x-2] == b[y-1] {
				d[x][y] = min(d[x][y], d[x-2][y-2]+1)
			}
		}
	}
	return d[len(a)][len(b)]
}
