package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/shardwell/shardwell/base/printable"
	"github.com/shardwell/shardwell/internal/api/control"
	"github.com/shardwell/shardwell/internal/config"
	"github.com/shardwell/shardwell/internal/objects"
)

func newLs(s streams) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "ls URI",
		Short: "List objects or the members of a tar archive",
		Long: `List the size, modification time and name of each object and prefix directly under URI. If URI is
a tar archive, list its members and report unreadable ones on standard error. The command uses the
local node's metadata cache, or the origin if no node is running.`,
		Args:              exactArgs("URI"),
		ValidArgsFunction: completeURI,
	}
	opts := configured(cmd, config.ScopeOrigin, config.ScopeClient, config.ScopeRequest)
	asJSON := cmd.Flags().Bool("json", false, "print JSON")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		cfg, err := opts.resolve()
		if err != nil {
			return err
		}
		if _, err := config.ParseURI(args[0]); err != nil {
			return err
		}
		return runLs(cmd.Context(), s, cfg, args[0], *asJSON)
	}
	return cmd
}

func runLs(ctx context.Context, s streams, cfg config.Resolved, uri string, asJSON bool) error {
	list, closeList, err := lister(ctx, cfg, uri)
	if err != nil {
		return err
	}
	defer closeList()
	w := bufio.NewWriter(s.out)
	print := printEntry
	if asJSON {
		print = jsonEntries()
	}
	count := 0
	err = list(ctx, objects.ListRequest{URI: uri, Members: true}, func(e objects.Entry) error {
		if e.SkipReason != "" && !asJSON {
			_, err := fmt.Fprintf(s.err, "shardwell ls: skipped: %s: %s\n", e.Name, e.SkipReason)
			return err
		}
		count++
		return print(w, e)
	})
	if err == nil && asJSON {
		err = closeJSON(w, count)
	}
	if flushErr := w.Flush(); err == nil {
		err = flushErr
	}
	return err
}

type listFunc func(context.Context, objects.ListRequest, func(objects.Entry) error) error

// lister returns a function that lists through the running node, or directly if there is none.
func lister(ctx context.Context, cfg config.Resolved, uri string) (listFunc, func(), error) {
	client, err := control.Dial(ctx, cfg.ControlSocket)
	if err == nil {
		return func(ctx context.Context, req objects.ListRequest, yield func(objects.Entry) error) error {
			request, err := newRequest(ctx, client, cfg, uri)
			if err != nil {
				return err
			}
			req.Options = request.Options
			return authenticatedSource{client, request}.List(ctx, req, yield)
		}, func() { _ = client.Close() }, nil
	}
	if !errors.Is(err, control.ErrNoNode) {
		return nil, nil, err
	}
	u, err := config.ParseURI(uri)
	if err == nil {
		_, err = cfg.AttributesFor(u) // refuses the flags of other object stores
	}
	if err != nil {
		return nil, nil, err
	}
	if config.IsObjectStoreURI(uri) && cfg.EndpointOf(u.Scheme()) == "" { // the service's endpoint would have applied
		if err := checkNotService(cfg.ControlSocket); err != nil {
			return nil, nil, err
		}
	}
	return func(ctx context.Context, req objects.ListRequest, yield func(objects.Entry) error) error {
		return objects.ListOrigin(ctx, cfg.Config, req, yield)
	}, func() {}, nil
}

// printEntry prints one line of a listing.
func printEntry(w *bufio.Writer, e objects.Entry) error {
	size := strconv.FormatInt(e.Size, 10)
	at := "-"
	if strings.HasSuffix(e.Name, "/") {
		size = "-"
	}
	if !e.ModTime.IsZero() { // tar members may lack a time
		at = e.ModTime.UTC().Format(time.DateTime)
	}
	_, err := fmt.Fprintf(w, "%14s  %-19s  %s\n", size, at, printable.String(e.Name))
	return err
}

// A jsonEntry is an element of the output of "shardwell ls --json".
type jsonEntry struct {
	Name       string     `json:"name"`
	Size       int64      `json:"size"`
	ModTime    *time.Time `json:"modTime"` // null for prefixes
	ETag       string     `json:"etag"`
	SkipReason string     `json:"skipReason,omitempty"` // why a tar member cannot be read
}

// jsonEntries returns a function that prints successive elements of a JSON array.
func jsonEntries() func(*bufio.Writer, objects.Entry) error {
	separator := "["
	return func(w *bufio.Writer, e objects.Entry) error {
		j := jsonEntry{Name: e.Name, Size: e.Size, ETag: e.ETag, SkipReason: e.SkipReason}
		if !e.ModTime.IsZero() {
			at := e.ModTime.UTC()
			j.ModTime = &at
		}
		doc, err := json.Marshal(j)
		if err != nil {
			return err
		}
		_, err = io.WriteString(w, separator+string(doc))
		separator = ",\n"
		return err
	}
}

func closeJSON(w *bufio.Writer, count int) error {
	end := "]\n"
	if count == 0 {
		end = "[]\n"
	}
	_, err := w.WriteString(end)
	return err
}
