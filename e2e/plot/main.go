// Command plot draws the cold read time of each S3 client as a bar, and prints the values as a table.
//
//	go -C e2e run ./bench -run '^clients$' >lines
//	go -C e2e run ./plot -svg ../docs/clients.svg <lines
package main

import (
	"flag"
	"fmt"
	"os"
)

func main() {
	svg := flag.String("svg", "", "file to write the drawing to")
	flag.Parse()
	if *svg == "" || flag.NArg() > 0 {
		fmt.Fprintln(os.Stderr, "usage: plot -svg FILE <LINES")
		os.Exit(2)
	}
	if err := plotClients(os.Stdin, os.Stdout, *svg); err != nil {
		fmt.Fprintln(os.Stderr, "plot:", err)
		os.Exit(1)
	}
}

// A line is one measure printed by bench.
type line struct {
	Measure string  `json:"measure"`
	Value   float64 `json:"value"`
	Detail  string  `json:"detail"`
}
