// Answers for members of etcd whose pods are on nodes of kwok, where no process runs: at the address of each pod, with the
// certificate that the pod has mounted. It knows who is a member, and no keys. So an operator has many clusters to look after.
package main

import (
	"context"
	"crypto/tls"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/tools/cache"
	"k8s.io/client-go/tools/clientcmd"
)

const label = "retcd.io/cluster"

func main() {
	config, err := clientcmd.BuildConfigFromFlags("", os.Getenv("KUBECONFIG"))
	if err != nil {
		log.Fatal(err)
	}
	config.QPS, config.Burst = 500, 1000
	doors := doors{kubernetes.NewForConfigOrDie(config), map[string]*cluster{}, map[types.UID]*http.Server{}}
	factory := informers.NewSharedInformerFactoryWithOptions(doors.client, 0, informers.WithTweakListOptions(func(options *meta.ListOptions) {
		options.LabelSelector = label
	}))
	pods := factory.Core().V1().Pods().Informer()
	// These are called one after the other.
	pods.AddEventHandler(cache.ResourceEventHandlerFuncs{
		AddFunc:    func(pod any) { doors.look(pod.(*core.Pod)) },
		UpdateFunc: func(_, pod any) { doors.look(pod.(*core.Pod)) },
		DeleteFunc: func(pod any) {
			if last, is := pod.(cache.DeletedFinalStateUnknown); is {
				pod = last.Obj
			}
			doors.shut(pod.(*core.Pod))
		},
	})
	pods.Run(make(chan struct{}))
}

// doors are the addresses of pods at which somebody answers.
type doors struct {
	client   kubernetes.Interface
	clusters map[string]*cluster
	open     map[types.UID]*http.Server
}

// look opens the door of a pod that runs.
func (d *doors) look(pod *core.Pod) {
	if d.open[pod.UID] != nil || pod.Status.PodIP == "" || pod.DeletionTimestamp != nil {
		return
	}
	flags := map[string]string{}
	for _, argument := range pod.Spec.Containers[0].Args {
		name, value, _ := strings.Cut(strings.TrimPrefix(argument, "--"), "=")
		flags[name] = value
	}
	token, url := flags["initial-cluster-token"], flags["initial-advertise-peer-urls"]
	if d.clusters[token] == nil {
		d.clusters[token] = begin(url)
	}
	certificates, err := d.certificates(pod)
	if err != nil {
		log.Printf("%s/%s: %v", pod.Namespace, pod.Name, err)
		return // its next change comes soon
	}
	listener, err := net.Listen("tcp", net.JoinHostPort(pod.Status.PodIP, "2379"))
	if err != nil {
		log.Printf("%s/%s: %v", pod.Namespace, pod.Name, err)
		return
	}
	server := &http.Server{Handler: handler(member{cluster: d.clusters[token], url: url}), Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetHTTP2(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	d.open[pod.UID] = server
	if certificates == nil {
		go server.Serve(listener)
	} else {
		server.TLSConfig = &tls.Config{Certificates: certificates}
		go server.ServeTLS(listener, "", "")
	}
}

func (d *doors) shut(pod *core.Pod) {
	if server := d.open[pod.UID]; server != nil {
		server.Close()
		delete(d.open, pod.UID)
	}
}

// certificates are what the pod has mounted; nil if there is nothing.
func (d *doors) certificates(pod *core.Pod) ([]tls.Certificate, error) {
	for _, volume := range pod.Spec.Volumes {
		if volume.Name == "tls" {
			ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
			defer cancel()
			secret, err := d.client.CoreV1().Secrets(pod.Namespace).Get(ctx, volume.Secret.SecretName, meta.GetOptions{})
			if err != nil {
				return nil, err
			}
			pair, err := tls.X509KeyPair(secret.Data["tls.crt"], secret.Data["tls.key"])
			return []tls.Certificate{pair}, err
		}
	}
	return nil, nil
}

// handler takes calls, and the question for the version.
func handler(member member) http.Handler {
	calls := grpc.NewServer()
	pb.RegisterMaintenanceServer(calls, member)
	pb.RegisterClusterServer(calls, member)
	pb.RegisterKVServer(calls, member)
	pb.RegisterAuthServer(calls, member)
	return http.HandlerFunc(func(answer http.ResponseWriter, request *http.Request) {
		if request.ProtoMajor == 2 {
			calls.ServeHTTP(answer, request)
		} else {
			fmt.Fprintf(answer, `{"etcdserver": "%s", "etcdcluster": "%[1]s"}`, version)
		}
	})
}
