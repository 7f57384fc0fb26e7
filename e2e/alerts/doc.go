// Package alerts tests the alert rules, their runbooks and the dashboard with real faults and a real Prometheus. Run it
// with `make e2e-alerts`.
package alerts
