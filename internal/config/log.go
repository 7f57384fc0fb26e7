package config

import (
	"io"
	"log/slog"

	"github.com/shardwell/shardwell/base/printable"
)

// Logger returns a logger that writes to w with the level and format of c, which must be valid.
func (c Config) Logger(w io.Writer) *slog.Logger {
	var level slog.Level
	_ = level.UnmarshalText([]byte(c.LogLevel)) // Validate checks it
	options := &slog.HandlerOptions{Level: level}
	w = printable.NewWriter(w) // the JSON handler leaves some control characters as they are
	if c.LogFormat == "json" {
		return slog.New(slog.NewJSONHandler(w, options))
	}
	return slog.New(slog.NewTextHandler(w, options))
}
