package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/shardwell/shardwell/fuse"
	"github.com/shardwell/shardwell/internal/dataset/warm/pattern"
	"github.com/shardwell/shardwell/objstore"
)

func newPlan(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "plan DIR [SHARD]... [flags]",
		Short: "Declare the order in which shards will be read",
		Long: `Submit a read order to the mount that contains DIR, so that prefetching continues from each file
into the next. Without shards, print the progress of the current plans.

A SHARD is a path relative to DIR, a path that starts with DIR, or a URI. Braces expand as in a
shell. Each --rank has one plan of at most 131072 names, and a new plan replaces the old one.

Any user who can read the mount can submit a plan. A wrong plan only wastes prefetches.`,
		Example: `  shardwell plan /data train-{000000..000127}.tar
  shardwell plan /data --rank 3 -f shards-of-rank-3.txt`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 0 {
				return usagef("DIR is missing: usage is `%s`", cmd.UseLine())
			}
			return nil
		},
	}
	rank := cmd.Flags().String("rank", "", "`LABEL` that identifies the plan, at most 64 bytes")
	list := cmd.Flags().StringP("file", "f", "", "read shards from `FILE`, one per line; - means standard input")
	end := cmd.Flags().Bool("end", false, "remove the rank's plan")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		dir := args[0]
		shards, err := expand(args[1:])
		if err != nil {
			return err
		}
		if *list != "" {
			more, err := readShards(s.in, *list)
			if err != nil {
				return err
			}
			shards = append(shards, more...)
		}
		switch {
		case *end && len(shards) > 0:
			return usagef("--end takes no shards")
		case *list != "" && len(shards) == 0:
			return fmt.Errorf("%s: contains no shards", *list)
		}
		return whileResponsive(cmd.Context(), dir, reconnectTimeout, func() error {
			return runPlan(s, dir, *rank, shards, len(shards) > 0 || *end)
		})
	}
	return cmd
}

func runPlan(s streams, dir, rank string, shards []string, submit bool) error {
	fd, err := unix.Open(dir, unix.O_RDONLY|unix.O_DIRECTORY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	defer unix.Close(fd)
	if !submit {
		text, err := fuse.DescribePlans(fd)
		if err != nil {
			return planError(dir, err)
		}
		if text == "" {
			fmt.Fprintf(s.err, "%s: no plans\n", dir)
		}
		_, err = io.WriteString(s.out, text)
		return err
	}
	source, err := fuse.SourceOf(fd)
	if err != nil {
		return planError(dir, syscall.ENOTTY)
	}
	names := make([]string, 0, len(shards))
	for _, shard := range shards {
		name, err := nameIn(dir, source, shard)
		if err != nil {
			return err
		}
		names = append(names, name)
	}
	if len(names) > 0 { // looking up every name would delay the job
		if checkNoLink(dir, source, names[0]) != nil {
			followLinks(dir, names)
		}
		if err := checkNoLink(dir, source, names[0]); err != nil {
			return err
		}
	}
	if err := (fuse.Plan{Label: rank, Names: names}).Submit(fd); err != nil {
		return planError(dir, err)
	}
	return nil
}

// followLinks replaces each name that leads to another file below dir with the name of that file. The mount knows an
// open file only by that name.
func followLinks(dir string, names []string) {
	root, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return
	}
	for i, name := range names {
		target, _ := filepath.EvalSymlinks(filepath.Join(root, name)) // "" after an error, which the reader will get
		if below, err := filepath.Rel(root, target); target != "" && err == nil && filepath.IsLocal(below) {
			names[i] = below
		}
	}
}

// checkNoLink returns an error if name leads through a symbolic link, which prefetching does not follow. name is
// relative to dir, whose URI is source.
func checkNoLink(dir, source, name string) error {
	var prefix string
	for part := range strings.SplitSeq(name, "/") {
		link := prefix + part
		if target, err := os.Readlink(dir + "/" + link); err == nil {
			return objstore.LinkError(strings.TrimSuffix(source, "/")+"/"+link, target, name[len(link):])
		}
		prefix = link + "/"
	}
	return nil
}

// expand performs brace expansion, which the shell does not do for quoted arguments.
func expand(shards []string) (all []string, err error) {
	for _, shard := range shards {
		if !strings.ContainsRune(shard, '{') {
			all = append(all, shard)
			continue
		}
		names, err := pattern.Expand(shard, fuse.MaxPlanNames)
		if err != nil {
			return nil, usagef("%v", err)
		}
		all = append(all, names...)
	}
	return all, nil
}

// nameIn returns the path of shard relative to dir, whose URI is source.
func nameIn(dir, source, shard string) (string, error) {
	switch {
	case strings.Contains(shard, "://"):
		below, ok := strings.CutPrefix(shard, strings.TrimSuffix(source, "/")+"/")
		if !ok {
			return "", fmt.Errorf("%s: is not under %s, which is %s", shard, source, dir)
		}
		return below, nil
	case !filepath.IsAbs(shard):
		name := path.Clean(shard)
		if !filepath.IsAbs(dir) {
			name = strings.TrimPrefix(name, path.Clean(dir)+"/")
		}
		if name == ".." || strings.HasPrefix(name, "../") {
			return "", fmt.Errorf("%s: is not under %s", shard, dir)
		}
		return name, nil
	}
	abs, err := filepath.Abs(dir)
	if err != nil {
		return "", fmt.Errorf("%s: %w", dir, err)
	}
	rel, err := filepath.Rel(abs, shard)
	if err != nil || rel == ".." || strings.HasPrefix(rel, "../") {
		return "", fmt.Errorf("%s: is not under %s", shard, dir)
	}
	return rel, nil
}

// readShards returns the names in a list, which is in if name is "-".
func readShards(in io.Reader, name string) (shards []string, err error) {
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return nil, fmt.Errorf("list of shards %s: %w", name, errors.Unwrap(err))
		}
		defer f.Close()
		in = f
	}
	err = pattern.ReadNames(in, fuse.MaxPlanNames, func(_ int, shard string) error {
		shards = append(shards, shard)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("list of shards %s: %w", name, err)
	}
	return shards, nil
}

// planError translates an errno from a plan request.
func planError(dir string, err error) error {
	switch {
	case errors.Is(err, syscall.ENOTTY):
		return fmt.Errorf("%s: not in a Shardwell mount: use the mountpoint or a directory below it", dir)
	case errors.Is(err, syscall.EOPNOTSUPP):
		return fmt.Errorf("%s: prefetching is disabled: remount with --prefetch-shards", dir)
	case errors.Is(err, syscall.ENOSPC):
		return fmt.Errorf("%s: the plan is too long: the limits are %d names and %d bytes", dir, fuse.MaxPlanNames,
			fuse.MaxPlanBytes)
	case errors.Is(err, syscall.EINVAL):
		return usagef("the rank or a shard name is too long or has an invalid character")
	}
	return fmt.Errorf("%s: plan: %w", dir, err)
}
