// Informer runs a client-go informer whose watch ends after every few events, as when an API server closes a slow one.
// For each line on stdin, it prints the UIDs of the objects that it knows.
//
//	informer KUBECONFIG NAMESPACE RESOURCE
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/watch"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
)

const eventsPerWatch = 2

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: informer KUBECONFIG NAMESPACE RESOURCE")
	}
	config, err := clientcmd.BuildConfigFromFlags("", os.Args[1])
	if err != nil {
		log.Fatal(err)
	}
	resource := schema.GroupVersionResource{Version: "v1", Resource: os.Args[3]}
	objects := dynamic.NewForConfigOrDie(config).Resource(resource).Namespace(os.Args[2])

	ctx := context.Background()
	informer := cache.NewSharedInformer(plainLists{interrupted(objects)}, &unstructured.Unstructured{}, 0)
	go informer.RunWithContext(ctx)
	cache.WaitForCacheSync(ctx.Done(), informer.HasSynced)

	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		var uids []string
		for _, object := range informer.GetStore().List() {
			uids = append(uids, string(object.(metav1.Object).GetUID()))
		}
		fmt.Println(strings.Join(uids, " "))
	}
}

// plainLists keeps the informer from streaming its list through a watch, which would end before the list does.
type plainLists struct{ *cache.ListWatch }

func (plainLists) IsWatchListSemanticsUnSupported() bool { return true }

func interrupted(objects dynamic.ResourceInterface) *cache.ListWatch {
	return &cache.ListWatch{
		ListWithContextFunc: func(ctx context.Context, options metav1.ListOptions) (runtime.Object, error) {
			return objects.List(ctx, options)
		},
		WatchFuncWithContext: func(ctx context.Context, options metav1.ListOptions) (watch.Interface, error) {
			whole, err := objects.Watch(ctx, options)
			if err != nil {
				return nil, err
			}
			events := make(chan watch.Event, eventsPerWatch)
			go forward(whole, events)
			return watch.NewProxyWatcher(events), nil
		},
	}
}

func forward(whole watch.Interface, events chan<- watch.Event) {
	defer close(events)
	defer whole.Stop()
	for range eventsPerWatch {
		event, isOpen := <-whole.ResultChan()
		if !isOpen {
			return
		}
		events <- event
	}
}
