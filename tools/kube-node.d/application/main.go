// Application is the Kubernetes of tools/check-applications. Each of its clients is a control-plane node with a
// kube-apiserver, a kube-scheduler, an informer, and a program that writes and reads at a fixed rate.
//
//	application BINARIES DIRECTORY SETTINGS
//
// tools/applications/{applications,observations}.py define the settings, and the observations that it prints.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"strconv"
	"sync/atomic"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
)

var settings struct {
	// Endpoints has one list for each node.
	Endpoints [][]string
	// In seconds.
	Period float64
}

var configMaps = schema.GroupVersionResource{Version: "v1", Resource: "configmaps"}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: application BINARIES DIRECTORY SETTINGS")
	}
	must(json.Unmarshal([]byte(os.Args[3]), &settings))

	for number, endpoints := range settings.Endpoints {
		n := node{number: number, binaries: os.Args[1], directory: fmt.Sprint(os.Args[2], "/node", number)}
		client := n.startAPIServer(endpoints)
		n.startScheduler(client)

		objects := client.Resource(configMaps).Namespace("default")
		go n.inform(objects)
		go n.writeAndRead(objects)
	}
	select {}
}

// writeAndRead stores the time in the node's ConfigMap. The requests have only the API server's own deadline.
func (n node) writeAndRead(objects dynamic.ResourceInterface) {
	ctx := context.Background()

	// The requests run in the background, so that a slow one does not hide the next.
	for now := range time.Tick(time.Duration(settings.Period * float64(time.Second))) {
		object := &unstructured.Unstructured{Object: map[string]any{
			"apiVersion": "v1",
			"kind":       "ConfigMap",
			"metadata":   map[string]any{"name": n.name()},
			"data":       map[string]any{"written": fmt.Sprint(now.UnixMicro())},
		}}
		go n.request(func() (any, error) {
			return objects.Apply(ctx, n.name(), object, metav1.ApplyOptions{FieldManager: "application"})
		})
		go n.request(func() (any, error) { return objects.List(ctx, metav1.ListOptions{}) })
	}
}

func (n node) request(send func() (any, error)) {
	began := time.Now()
	if _, err := send(); err != nil {
		n.report("failed call", began, err)
	} else {
		n.report("call", began, "")
	}
}

// inform reports the changes of all nodes' ConfigMaps, and each list after the first as an ended watch.
func (n node) inform(objects dynamic.ResourceInterface) {
	var hasListed atomic.Bool
	list := func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
		listed, err := objects.List(ctx, options)
		if err == nil && hasListed.Swap(true) {
			n.report("ended watch", time.Now(), "the informer has listed again")
		}
		return listed, err
	}

	source := &cache.ListWatch{ListWithContextFunc: list, WatchFuncWithContext: objects.Watch}
	informer := cache.NewSharedInformer(withoutWatchList{source}, &unstructured.Unstructured{}, 0)
	_, err := informer.AddEventHandler(cache.ResourceEventHandlerFuncs{UpdateFunc: func(_, object any) {
		text, _, _ := unstructured.NestedString(object.(*unstructured.Unstructured).Object, "data", "written")
		written, err := strconv.ParseInt(text, 10, 64)
		must(err)
		n.report("event", time.UnixMicro(written), "")
	}})
	must(err)
	informer.RunWithContext(context.Background())
}

// withoutWatchList makes an informer list with a request of its own, which can be counted.
type withoutWatchList struct{ *cache.ListWatch }

func (withoutWatchList) IsWatchListSemanticsUnSupported() bool { return true }

func (n node) report(kind string, began time.Time, detail any) {
	line, err := json.Marshal(map[string]any{
		"client": n.number,
		"kind":   kind,
		"began":  float64(began.UnixMicro()) / 1e6,
		"ended":  float64(time.Now().UnixMicro()) / 1e6,
		"detail": fmt.Sprint(detail),
	})
	must(err)
	fmt.Printf("%s\n", line)
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
