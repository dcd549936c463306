//go:build !cgo

package dkc

// Without cgo, only this file is built. The compiler prints the text.
const _ int = "dkc needs cgo: set CGO_ENABLED=1, and install a C compiler and libdkc"
