package main

import (
	"context"
	"errors"
	"fmt"
	"os"

	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
)

// serviceConfigFile is the configuration of shardwell.service. If the file exists, all commands use the service's
// socket by default, and they do not start a temporary node on it while the service is down.
const serviceConfigFile = "/etc/shardwell/node.yaml"

var errServiceDown = errors.New("the service that " + serviceConfigFile + " configures is not running")

// serviceRemedy is the advice for errServiceDown.
const serviceRemedy = "run `systemctl start shardwell`, and `shardwell doctor` if that fails"

// isServiceDown reports whether a service is configured, and no node listens on its socket.
func isServiceDown(ctx context.Context) bool {
	socket, configured := serviceSocket()
	if !configured {
		return false
	}
	client, err := control.Dial(ctx, socket)
	if err == nil {
		_ = client.Close()
	}
	return errors.Is(err, control.ErrNoNode)
}

// serviceSocket returns the system-wide control socket, and whether a service is configured.
func serviceSocket() (socket string, configured bool) {
	if _, err := os.Stat(serviceConfigFile); err != nil {
		return config.Default().ControlSocket, false
	}
	// A mistake in the file must not disable commands such as umount. doctor reports it.
	cfg, _ := config.Load(config.Inputs{File: serviceConfigFile})
	return cfg.ControlSocket, true
}

// checkNotService returns an error that matches errServiceDown if socket, on which no node is
// listening, belongs to the service.
func checkNotService(socket string) error {
	if service, configured := serviceSocket(); !configured || socket != service {
		return nil
	}
	return fmt.Errorf("%w: run `systemctl start shardwell`, or set another --control-socket to work without it",
		errServiceDown)
}
