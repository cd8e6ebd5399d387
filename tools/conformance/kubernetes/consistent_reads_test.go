package kubernetes

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	etcdclient "go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apiserver/pkg/storage"
	"k8s.io/apiserver/pkg/storage/cacher"
	"k8s.io/apiserver/pkg/storage/cacher/delegator"
	"k8s.io/apiserver/pkg/storage/cacher/metrics"
	"k8s.io/apiserver/pkg/storage/etcd3"
	"k8s.io/apiserver/pkg/storage/etcd3/testserver"
	storagetesting "k8s.io/apiserver/pkg/storage/testing"
	"k8s.io/apiserver/pkg/storage/value/encrypt/identity"
	"k8s.io/component-base/metrics/testutil"
	"k8s.io/utils/clock"
)

const (
	podCount       = 100
	leaseBytes     = 500
	writeInterval  = 2 * time.Millisecond
	startupTimeout = 30 * time.Second

	// The cache requests progress at most every 100 ms. More frequent reads would measure that timer, not the server.
	readInterval = 110 * time.Millisecond
)

// BenchmarkConsistentReads reads Pods through the watch cache while only Leases change. Each read fetches the
// server's revision, and then waits for a progress notification that brings the cache to that revision.
func BenchmarkConsistentReads(b *testing.B) {
	metrics.Register()
	client := testserver.RunEtcd(b, func(config *embed.Config) { config.UnsafeNoFsync = false })
	cache := startPodCache(b, client)

	for i := range podCount {
		pod := &corev1.Pod{ObjectMeta: metav1.ObjectMeta{Namespace: "default", Name: fmt.Sprint("pod-", i)}}
		require.NoError(b, cache.Create(b.Context(), "/pods/default/"+pod.Name, pod, &corev1.Pod{}, 0))
	}
	startLeaseWriter(b, client)

	b.Run("Get", func(b *testing.B) {
		measure(b, func() {
			var pod corev1.Pod
			require.NoError(b, cache.Get(b.Context(), "/pods/default/pod-0", storage.GetOptions{}, &pod))
			require.Equal(b, "pod-0", pod.Name)
		})
	})

	b.Run("List", func(b *testing.B) {
		options := storage.ListOptions{Recursive: true, Predicate: storage.Everything}
		measure(b, func() {
			var pods corev1.PodList
			require.NoError(b, cache.GetList(b.Context(), "/pods/", options, &pods))
			require.Len(b, pods.Items, podCount)
		})
	})
}

// measure reports the latency of read. It fails unless the cache served every read, and had to wait for nearly all.
func measure(b *testing.B, read func()) {
	metrics.ConsistentReadTotal.Reset()
	metrics.WatchCacheReadWait.Reset()

	var milliseconds []float64
	for b.Loop() {
		time.Sleep(readInterval)
		start := time.Now()
		read()
		milliseconds = append(milliseconds, time.Since(start).Seconds()*1000)
	}

	const group, resource, success, fallback = "", "pods", "true", "false"
	served, err := testutil.GetCounterMetricValue(metrics.ConsistentReadTotal.WithLabelValues(group, resource, success, fallback))
	require.NoError(b, err)
	require.Equal(b, b.N, int(served), "reads served by the cache")

	// A read does not wait if a slow fsync has delayed all writes since the previous read.
	waited, err := testutil.GetHistogramMetricCount(metrics.WatchCacheReadWait.WithLabelValues(group, resource))
	require.NoError(b, err)
	require.GreaterOrEqual(b, float64(waited)/served, 0.95, "share of reads that waited for a progress notification")

	slices.Sort(milliseconds)
	b.ReportMetric(milliseconds[(b.N*50-1)/100], "p50-ms")
	b.ReportMetric(milliseconds[(b.N*99-1)/100], "p99-ms")
	// Zero hides the default metric, which includes the pauses.
	b.ReportMetric(0, "ns/op")
}

// startPodCache returns a watch cache that is ready for consistent reads.
func startPodCache(b *testing.B, client *etcdclient.Client) storage.Interface {
	pods := storagetesting.StoreConfigForBenchmarks()
	compactor := etcd3.NewCompactor(client.Client, 0, clock.RealClock{}, nil)
	b.Cleanup(compactor.Stop)

	store, err := etcd3.New(client, compactor, pods.Codec, pods.NewFunc, pods.NewListFunc,
		storagetesting.PodReverseKeyFunc(pods.ResourcePrefix, true), "/registry", pods.ResourcePrefix, pods.GroupResource,
		identity.NewEncryptCheckTransformer(), etcd3.NewDefaultLeaseManagerConfig(),
		etcd3.NewDefaultDecoder(pods.Codec, pods.Versioner), pods.Versioner)
	require.NoError(b, err)
	b.Cleanup(store.Close)
	require.Eventually(b, delegator.ConsistentReadSupported, startupTimeout, time.Millisecond, "the server is too old")

	cache, err := cacher.NewCacherFromConfig(cacher.Config{
		Storage:             store,
		Versioner:           pods.Versioner,
		GroupResource:       pods.GroupResource,
		EventsHistoryWindow: cacher.DefaultEventFreshDuration,
		ResourcePrefix:      pods.ResourcePrefix,
		KeyFunc:             pods.KeyFunc,
		GetAttrsFunc:        pods.GetAttrsFunc,
		NewFunc:             pods.NewFunc,
		NewListFunc:         pods.NewListFunc,
		Codec:               pods.Codec,
	})
	require.NoError(b, err)
	b.Cleanup(cache.Stop)

	startup, cancel := context.WithTimeout(b.Context(), startupTimeout)
	defer cancel()
	require.NoError(b, cache.Wait(startup))

	cachedStore := cacher.NewCacheDelegator(cache, store)
	b.Cleanup(cachedStore.Stop)
	return cachedStore
}

// startLeaseWriter raises the server's revision until the benchmark ends, without causing events for the Pod cache.
func startLeaseWriter(b *testing.B, client *etcdclient.Client) {
	running := b.Context()
	value := strings.Repeat("x", leaseBytes)

	var writer sync.WaitGroup
	b.Cleanup(writer.Wait)
	writer.Go(func() {
		for range time.Tick(writeInterval) {
			if _, err := client.Put(running, "/registry/leases/kube-node-lease/node", value); err != nil {
				if running.Err() == nil {
					b.Errorf("writing a Lease: %v", err)
				}
				return
			}
		}
	})
}
