package machinetest

import (
	"fmt"
	"math/rand/v2"
	"net"
)

// FreeAddr returns a loopback host and port on which nothing listens. The host is random, because any parallel test
// may take a free port of 127.0.0.1 before the caller uses it.
func FreeAddr() (string, error) {
	octet := func() int { return 1 + rand.IntN(254) }
	l, err := net.Listen("tcp", fmt.Sprintf("127.%d.%d.%d:0", octet(), octet(), octet()))
	if err != nil {
		return "", err
	}
	return l.Addr().String(), l.Close()
}
