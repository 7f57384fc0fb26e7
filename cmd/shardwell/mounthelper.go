package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/internal/api/control"
)

// Exit codes of mount(8).
const (
	mountExitUsage  = 1
	mountExitFailed = 32
)

// genericMountOptions are the mount(8) options that need no action. mount(8) or systemd interprets
// some, and the others describe what a Shardwell mount already is. mount(8) adds rw by default.
var genericMountOptions = strings.Fields(`defaults auto noauto nofail _netdev comment user users nouser
	ro rw nosuid nodev exec noexec async noatime nodiratime relatime`)

// isMountHelper reports whether the program was invoked through a link such as mount.shardwell.
func isMountHelper(argv0 string) bool { return strings.HasPrefix(filepath.Base(argv0), "mount.") }

// runMountHelper implements the "external helpers" interface of mount(8) and returns the exit code.
func runMountHelper(ctx context.Context, args []string, s streams) int {
	cmd := &cobra.Command{
		Use: "mount.shardwell URI DIR [-sfnv] [-o OPTIONS]", Args: exactArgs("URI", "DIR"),
		DisableFlagsInUseLine: true, SilenceErrors: true, SilenceUsage: true,
	}
	f := cmd.Flags()
	list := f.StringArrayP("options", "o", nil, "comma-separated flags of shardwell mount, without dashes")
	sloppy := f.BoolP("sloppy", "s", false, "skip unknown options")
	fake := f.BoolP("fake", "f", false, "validate the request without mounting")
	f.BoolP("no-mtab", "n", false, "accepted for compatibility")
	f.BoolP("verbose", "v", false, "accepted for compatibility")
	f.StringP("types", "t", "", "accepted for compatibility")
	cmd.SetFlagErrorFunc(func(_ *cobra.Command, err error) error { return usagef("%v", err) })
	cmd.RunE = func(_ *cobra.Command, args []string) error {
		options := strings.Split(strings.Join(*list, ","), ",")
		opts, flags, err := parseMountOptions(options, *sloppy)
		if err != nil {
			return err
		}
		m, err := newMounter(s, opts, args[0], args[1])
		switch {
		case err != nil:
			return err
		case slices.Contains(options, "noexec") && m.cfg.FileMode&0o111 != 0:
			return usagef("noexec conflicts with file-mode=%s: remove one", m.cfg.FileMode)
		case *fake:
			return nil
		}
		return m.fromFstab(ctx, flags)
	}
	switch execute(ctx, cmd, args, s) {
	case exitOK:
		return exitOK
	case exitUsage:
		return mountExitUsage
	}
	return mountExitFailed
}

// parseMountOptions parses fstab options and also returns them as flags of "shardwell mount".
func parseMountOptions(list []string, sloppy bool) (opts *options, flags []string, err error) {
	cmd := new(cobra.Command)
	opts = configured(cmd, mountScopes...)
	for _, option := range list {
		name, value, hasValue := strings.Cut(option, "=")
		if option == "" || slices.Contains(genericMountOptions, name) || strings.HasPrefix(strings.ToLower(name), "x-") {
			continue
		}
		f := cmd.Flags().Lookup(strings.ReplaceAll(name, "_", "-"))
		switch {
		case f == nil && sloppy:
			continue
		case f == nil:
			return nil, nil, usagef("unknown mount option %q: see `shardwell mount --help`", name)
		case !hasValue && f.NoOptDefVal == "":
			return nil, nil, usagef("mount option %q requires a value", name)
		case !hasValue:
			value = f.NoOptDefVal
		}
		if err := f.Value.Set(value); err != nil {
			return nil, nil, usagef("mount option %q %v", name, err)
		}
		flags = append(flags, "--"+f.Name+"="+value)
	}
	return opts, flags, nil
}

// fromFstab mounts through the running node if possible, and otherwise starts a node for this
// mount alone. That node has its own socket and cache directory, so that it does not block a
// service that starts later, and entries do not depend on the order in which they are mounted.
func (m *mounter) fromFstab(ctx context.Context, flags []string) error {
	explicitSocket := m.cfg.Source("control-socket").Kind != "default"
	if rejectNodeFlags(m.cfg) == nil {
		if err := m.throughNode(ctx); explicitSocket || !errors.Is(err, control.ErrNoNode) {
			return err
		}
	}
	name := fmt.Sprintf("%.6x", sha256.Sum256([]byte(m.dir)))
	if !explicitSocket {
		m.dedicated = true
		m.cfg.ControlSocket = filepath.Join(filepath.Dir(m.cfg.ControlSocket), "mount-"+name+".sock")
		flags = append(flags, "--control-socket="+m.cfg.ControlSocket)
	}
	if len(m.cfg.CacheDirs) == 0 {
		dir, err := defaultCacheDir("shardwell-" + name)
		if err != nil {
			return err
		}
		flags = append(flags, "--cache-dir="+dir.String())
	}
	return m.inBackground(ctx, append([]string{"mount", m.uri, m.dir}, flags...))
}
