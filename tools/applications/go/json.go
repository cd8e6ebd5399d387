package main

// A watcher on the JSON gateway. Like APISIX and etcd-cpp-apiv3, it resumes after the revision in the last header.

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
)

type object = map[string]any

type keyValue struct {
	Value   []byte
	Version int64 `json:",string"`
}

// result has the fields that the watcher reads from the responses of Authenticate, Range and Watch.
type result struct {
	Header struct {
		Revision int64 `json:",string"`
	}
	Token             string
	Kvs               []keyValue
	Events            []struct{ Kv keyValue }
	Created, Canceled bool
	CompactRevision   int64  `json:"compact_revision,string"`
	CancelReason      string `json:"cancel_reason"`
}

type jsonWatcher struct {
	client
	http     http.Client
	endpoint string
	token    string
	// revision is 0 while the key has to be listed.
	revision, version int64
}

// startJSONWatcher starts a client that moves to the next endpoint after every error. With a period, it polls: it takes
// one response, and is then busy for that long.
func startJSONWatcher(c client) {
	transport := &http.Transport{TLSClientConfig: tlsConfig(), ResponseHeaderTimeout: seconds(settings.Timeout)}
	w := jsonWatcher{client: c, http: http.Client{Transport: transport}}

	go func() {
		for attempt := c.number; ; attempt++ {
			w.endpoint = c.endpoints[attempt%len(c.endpoints)]
			log.Print(w.endpoint, ": ", w.follow())
			time.Sleep(retryDelay)
		}
	}()
}

// follow uses the current endpoint until the first error.
func (w *jsonWatcher) follow() error {
	if settings.User != "" {
		w.token = ""
		login, err := w.call("auth/authenticate", object{"name": settings.User, "password": settings.Password})
		if err != nil {
			return err
		}
		w.token = login.Token
	}

	if w.revision == 0 {
		listed, err := w.call("kv/range", object{"key": []byte("busy")})
		if err != nil {
			return err
		}
		w.revision, w.version = listed.Header.Revision, listed.Kvs[0].Version
	}

	for ; ; time.Sleep(seconds(settings.Period)) {
		if err := w.watch(); err != nil {
			return err
		}
	}
}

func (w *jsonWatcher) watch() error {
	body, err := w.post("watch", object{"create_request": object{"key": []byte("busy"), "start_revision": w.revision + 1}})
	if err != nil {
		return err
	}
	defer body.Close()

	for lines := json.NewDecoder(body); ; {
		var line struct {
			Result *result
			Error  any
		}
		if err := lines.Decode(&line); err != nil {
			return err
		}

		switch response := line.Result; {
		case response == nil:
			return fmt.Errorf("watch: %v", line.Error)
		case response.CompactRevision != 0:
			w.report("ended watch", time.Now(), "compacted")
			w.revision = 0
			return fmt.Errorf("watch: compacted at revision %d", response.CompactRevision)
		case response.Canceled:
			return fmt.Errorf("watch: %s", response.CancelReason)
		case !response.Created:
			w.accept(response)
			if settings.Period > 0 {
				return nil
			}
		}
	}
}

func (w *jsonWatcher) accept(response *result) {
	for _, event := range response.Events {
		w.reportEvent("event", &mvccpb.KeyValue{Value: event.Kv.Value, Version: event.Kv.Version}, w.version)
		w.version = event.Kv.Version
	}
	w.revision = response.Header.Revision
}

func (w *jsonWatcher) call(method string, request object) (result, error) {
	body, err := w.post(method, request)
	if err != nil {
		return result{}, err
	}
	defer body.Close()

	var response result
	err = json.NewDecoder(body).Decode(&response)
	return response, err
}

func (w *jsonWatcher) post(method string, request object) (io.ReadCloser, error) {
	encoded, err := json.Marshal(request)
	must(err)
	post, err := http.NewRequest(http.MethodPost, w.endpoint+"/v3/"+method, bytes.NewReader(encoded))
	must(err)
	if w.token != "" {
		post.Header.Set("Authorization", w.token)
	}

	response, err := w.http.Do(post)
	if err != nil {
		return nil, err
	}
	if response.StatusCode != http.StatusOK {
		response.Body.Close()
		return nil, fmt.Errorf("%s: %s", method, response.Status)
	}
	return response.Body, nil
}
