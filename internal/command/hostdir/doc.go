// Package hostdir reads and writes the files of a hostfile.Host, for the commands in setup and for roothelper.
//
// Its callers run as root, beside the less trusted user postgres. It therefore reads a file only if the expected user
// owns it, and Updates refuses a directory in which another user could redirect a write. It starts no program, and makes
// no request.
package hostdir
