//go:build !unix

package stage

import "os"

var sigstop, sigcont os.Signal // there are none
