// Command plot generates the benchmark page and its charts from the output of bench.
//
// It reads results.jsonl in the given directory of documents, and writes benchmarks.md and images/*.svg there.
// "make bench-page" measures and then runs it.
package main

import (
	"fmt"
	"os"
	"path/filepath"
)

func main() {
	if len(os.Args) != 2 {
		fmt.Fprintln(os.Stderr, "usage: plot DOCS_DIRECTORY")
		os.Exit(2)
	}
	if err := run(os.Args[1]); err != nil {
		fmt.Fprintln(os.Stderr, "plot:", err)
		os.Exit(1)
	}
}

func run(docs string) error {
	r, err := readResults(docs)
	if err != nil {
		return err
	}
	files, err := r.render()
	if err != nil {
		return err
	}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(docs, name), content, 0o644); err != nil {
			return err
		}
	}
	return nil
}
