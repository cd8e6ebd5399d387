// What a kube-apiserver costs on different stores, side by side. `tools/check-apiserver` builds and starts it where there
// is nothing but loopback.
package main

import (
	"context"
	"flag"
	"fmt"
	"log"
	"os"
	"strings"
	"text/tabwriter"
	"time"
)

func main() {
	log.SetFlags(log.Ltime)
	apiserver := flag.String("apiserver", "", "the program kube-apiserver")
	flags := flag.String("apiserver-flags", "", "more flags for it, separated by blanks")
	folder := flag.String("folder", "", "where data and logs go")
	var load load
	flag.IntVar(&load.pods, "pods", 20000, "pods to make first, and to keep")
	flag.IntVar(&load.rate, "rate", 300, "requests per second of the steady phase")
	flag.DurationVar(&load.length, "for", time.Minute, "length of the steady phase")
	flag.IntVar(&load.lists, "lists", 10, "whole lists after it")
	flag.Parse()
	if flag.NArg() == 0 || *apiserver == "" || *folder == "" {
		log.Fatal("usage: load -apiserver PROGRAM -folder FOLDER [OPTION...] NAME=STORE...")
	}

	var columns []column
	for i, argument := range flag.Args() {
		name, program, named := strings.Cut(argument, "=")
		if !named {
			log.Fatalf("%s: not NAME=STORE", argument)
		}
		column, err := measure(fmt.Sprintf("%s/%d-%s", *folder, i+1, name), program, *apiserver, strings.Fields(*flags), load)
		if err != nil {
			log.Fatalf("%s: %v", name, err)
		}
		column.name = name
		columns = append(columns, column)
	}
	failed := false
	for _, column := range columns {
		failed = failed || column.report(os.Stderr)
	}
	table(columns)
	if failed {
		os.Exit(1)
	}
}

// column is all that was measured on one store.
type column struct {
	name   string
	phases []phase
}

// measure runs the load on one store.
func measure(folder, store, apiserver string, flags []string, load load) (column, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute+load.length)
	defer cancel()
	stack, err := start(ctx, folder, store, apiserver, flags)
	if err != nil {
		return column{}, err
	}
	defer stack.stop()
	phases, err := load.run(ctx, stack)
	return column{phases: phases}, err
}

// report names the requests that failed, and says whether there were any.
func (c column) report(to *os.File) bool {
	failed := false
	for _, phase := range c.phases {
		for _, kind := range phase.samples.kinds() {
			if n, first := phase.samples.failures(kind); n > 0 {
				failed = true
				fmt.Fprintf(to, "%s, %s: %d of %s failed, the first: %v\n", c.name, phase.name, n, kind, first)
			}
		}
	}
	return failed
}

// table prints the stores side by side. With two or more, each cost is followed by what share of the last store's it is.
func table(columns []column) {
	out := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', tabwriter.AlignRight)
	row := func(name string, cell func(column) string) {
		fmt.Fprintf(out, "%s\t", name)
		for _, column := range columns {
			fmt.Fprintf(out, "%s\t", cell(column))
		}
		fmt.Fprintln(out)
	}
	last := columns[len(columns)-1]
	for i, phase := range last.phases {
		row(fmt.Sprintf("%s (%.0f s)", phase.name, phase.seconds), func(c column) string { return c.name })
		row("errors", func(c column) string {
			total := 0
			for _, kind := range c.phases[i].samples.kinds() {
				n, _ := c.phases[i].samples.failures(kind)
				total += n
			}
			return fmt.Sprint(total)
		})
		for _, kind := range phase.samples.kinds() {
			row(kind+": 1/s, p50, p99 in ms", func(c column) string {
				p := c.phases[i]
				return fmt.Sprintf("%.1f  %6.1f %6.1f", float64(p.samples.count(kind))/p.seconds,
					p.samples.percentile(kind, 50), p.samples.percentile(kind, 99))
			})
		}
		cost := func(name, format string, of func(usage) float64) {
			row(name, func(c column) string {
				cell := fmt.Sprintf(format, of(c.phases[i].usage))
				if len(columns) > 1 {
					cell += fmt.Sprintf("  %5.2f", of(c.phases[i].usage)/of(phase.usage))
				}
				return cell
			})
		}
		cost("store: CPU s", "%.2f", func(u usage) float64 { return u.storeCPU })
		cost("store: peak resident MiB", "%.0f", func(u usage) float64 { return u.storePeakKiB / 1024 })
		cost("store: MiB written", "%.0f", func(u usage) float64 { return u.storeWritten / (1 << 20) })
		cost("store: 1000 switches", "%.0f", func(u usage) float64 { return u.storeSwitches / 1000 })
		cost("API server: CPU s", "%.2f", func(u usage) float64 { return u.serverCPU })
		fmt.Fprintln(out, "\t")
	}
	out.Flush()
}
