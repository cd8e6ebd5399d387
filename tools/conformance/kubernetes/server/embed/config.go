package embed

import (
	"fmt"
	"net/url"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
)

// Config has only the settings that Kubernetes' tests use, so a test that needs another one does not compile.
type Config struct {
	Name, Dir, InitialCluster             string
	ListenClientUrls, AdvertiseClientUrls []url.URL
	ListenPeerUrls, AdvertisePeerUrls     []url.URL

	QuotaBackendBytes           int64
	UnsafeNoFsync               bool
	WatchProgressNotifyInterval time.Duration

	// These two do not reach the server, which uses no TLS and logs to standard error.
	ClientTLSInfo    transport.TLSInfo
	ZapLoggerBuilder any
}

func NewConfig() *Config {
	return &Config{Name: "kubernetes"}
}

func NewZapLoggerBuilder(logger any) any {
	return logger
}

func (c *Config) InitialClusterFromName(name string) string {
	return name + "=" + c.AdvertisePeerUrls[0].String()
}

func (c *Config) flags() []string {
	return []string{
		"--name=" + c.Name,
		"--data-dir=" + c.Dir,
		"--initial-cluster=" + c.InitialCluster,
		"--listen-client-urls=" + join(c.ListenClientUrls),
		"--advertise-client-urls=" + join(c.AdvertiseClientUrls),
		"--listen-peer-urls=" + join(c.ListenPeerUrls),
		"--initial-advertise-peer-urls=" + join(c.AdvertisePeerUrls),
		fmt.Sprint("--quota-backend-bytes=", c.QuotaBackendBytes),
		fmt.Sprint("--unsafe-no-fsync=", c.UnsafeNoFsync),
		fmt.Sprint("--watch-progress-notify-interval=", c.WatchProgressNotifyInterval),
	}
}

func join(urls []url.URL) string {
	var texts []string
	for _, address := range urls {
		texts = append(texts, address.String())
	}
	return strings.Join(texts, ",")
}
