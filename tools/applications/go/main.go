// The applications in Go. The arguments are a role and the settings, and each line of output is an observation.
// applications.py and observations.py, in the parent directory, define both formats.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

// retryDelay is the time for which an application waits before it starts a failed step again.
const retryDelay = 500 * time.Millisecond

var settings struct {
	// Endpoints has one list for each client.
	Endpoints          [][]string
	CA, User, Password string
	Prefix             string
	// In seconds.
	Period, Timeout float64
	TTL             int
}

// A role sets up one client, and leaves it running in the background.
var roles = map[string]func(client){
	"service":      startService,
	"watcher":      startWatcher,
	"locker":       startLocker,
	"reader":       startReader,
	"worker":       startWorker,
	"json-watcher": startJSONWatcher,
}

func main() {
	if len(os.Args) != 3 || roles[os.Args[1]] == nil {
		log.Fatal("usage: applications ROLE SETTINGS")
	}
	must(json.Unmarshal([]byte(os.Args[2]), &settings))

	for number, endpoints := range settings.Endpoints {
		roles[os.Args[1]](client{number: number, endpoints: endpoints})
	}
	select {}
}

type client struct {
	number    int
	endpoints []string
}

func (c client) report(kind string, began time.Time, detail any) {
	line, err := json.Marshal(map[string]any{
		"client": c.number,
		"kind":   kind,
		"began":  float64(began.UnixMicro()) / 1e6,
		"ended":  float64(time.Now().UnixMicro()) / 1e6,
		"detail": fmt.Sprint(detail),
	})
	must(err)
	fmt.Printf("%s\n", line)
}

func (c client) reportCall(began time.Time, err error) {
	if err != nil {
		c.report("failed call", began, err)
	} else {
		c.report("call", began, "")
	}
}

// reportEvent takes the next event of a key whose value is the time of its write.
func (c client) reportEvent(kind string, kv *mvccpb.KeyValue, previousVersion int64) {
	if kv.Version > previousVersion+1 {
		c.report("missed event", time.Now(), "the key's version has skipped a number")
	}

	written, err := strconv.ParseFloat(string(kv.Value), 64)
	must(err)
	c.report(kind, time.UnixMicro(int64(written*1e6)), "")
}

// tlsConfig returns nil if the endpoints have no TLS.
func tlsConfig() *tls.Config {
	if settings.CA == "" {
		return nil
	}

	certificate, err := os.ReadFile(settings.CA)
	must(err)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(certificate)
	return &tls.Config{RootCAs: roots}
}

// retry repeats a step until it succeeds.
func retry[T any](step func() (T, error)) T {
	for ; ; time.Sleep(retryDelay) {
		result, err := step()
		if err == nil {
			return result
		}
		log.Print(err)
	}
}

func seconds(count float64) time.Duration { return time.Duration(count * float64(time.Second)) }

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
