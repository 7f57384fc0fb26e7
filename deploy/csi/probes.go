package csi

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
)

// Probes returns the HTTP handler for the kubelet's probes. They do not check the daemon, which has its own probes.
//
//	GET /healthz   liveness: the driver's sockets exist and accept connections
//	GET /readyz    readiness: in addition, the kubelet has accepted the driver's registration
func (d *Driver) Probes() http.Handler {
	mux := http.NewServeMux()
	for path, check := range map[string]func(context.Context) error{"/healthz": d.live, "/readyz": d.ready} {
		mux.HandleFunc("GET "+path, func(w http.ResponseWriter, r *http.Request) {
			if err := check(r.Context()); err != nil {
				http.Error(w, err.Error(), http.StatusServiceUnavailable)
				return
			}
			fmt.Fprintln(w, "ok")
		})
	}
	return mux
}

// live fails if a socket was deleted, which only a restart of the driver repairs.
func (d *Driver) live(ctx context.Context) error {
	sockets := []string{d.socket}
	if d.cfg.SelfRegister {
		sockets = append(sockets, d.registrationSocket())
	}
	for _, socket := range sockets {
		conn, err := new(net.Dialer).DialContext(ctx, "unix", socket)
		if err != nil {
			return err
		}
		_ = conn.Close()
	}
	return nil
}

func (d *Driver) ready(ctx context.Context) error {
	if d.cfg.SelfRegister && !d.registered.Load() {
		return errors.New("not registered with the kubelet")
	}
	return d.live(ctx)
}
