package config

import (
	"path/filepath"
	"slices"
	"strings"
)

// WithAbsolutePaths returns c with its file and directory paths made absolute, so that a process with another working
// directory can use them. Socket paths are unchanged, because they must be short. It fails only if the working
// directory cannot be determined.
func (c Config) WithAbsolutePaths() (Config, error) {
	c.CacheDirs = slices.Clone(c.CacheDirs)
	paths := []*string{
		&c.StagingDir, &c.SecretFile, &c.PeerTLSDir, &c.CAFile, &c.ConsolePasswordFile, &c.CredentialsFile,
	}
	for i := range c.CacheDirs {
		paths = append(paths, &c.CacheDirs[i].Path)
	}
	if !strings.Contains(c.Snapshot, "://") {
		paths = append(paths, &c.Snapshot)
	}
	for _, path := range paths {
		abs, err := AbsolutePath(*path)
		if err != nil {
			return c, err
		}
		*path = abs
	}
	return c, nil
}

// AbsolutePath makes path absolute. It returns path unchanged if it is empty or starts with "~/", because the code that
// reads AWS files expands that prefix. It fails only if the working directory cannot be determined.
func AbsolutePath(path string) (string, error) {
	if path == "" || strings.HasPrefix(path, "~/") || filepath.IsAbs(path) {
		return path, nil
	}
	return filepath.Abs(path)
}
