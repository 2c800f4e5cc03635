package waybill

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

const (
	connectTimeout  = 5 * time.Second
	responseTimeout = 15 * time.Second
	idleTimeout     = 90 * time.Second
	// Go keeps two by default, so a busy worker would connect again for most requests.
	idleConnectionsMax = 64
)

// request is an HTTP call below /v1.
type request struct {
	method string
	path   string
	body   any
	wait   time.Duration // for which the server may hold it
}

func post(path string, body any) request {
	return request{method: http.MethodPost, path: path, body: body}
}

// connection makes HTTP/1.1 calls to one server, as one user.
type connection struct {
	url       *url.URL
	namespace string
	accessKey string
	secretKey string
	tls       *tls.Config
	transport *http.Transport
	isProven  atomic.Bool // a call has succeeded, so the endpoint is right
}

func (o *ClientOptions) readVariables() error {
	o.Endpoint = cmp.Or(o.Endpoint, os.Getenv("WAYBILL_ENDPOINT"), "127.0.0.1:8081")
	o.AccessKey = cmp.Or(o.AccessKey, os.Getenv("WAYBILL_ACCESS_KEY"))
	o.SecretKey = cmp.Or(o.SecretKey, os.Getenv("WAYBILL_SECRET_KEY"))
	if o.TLS != nil {
		return nil
	}
	if path := os.Getenv("WAYBILL_TLS_CA"); path != "" {
		authorities, err := os.ReadFile(path)
		if err != nil {
			return fmt.Errorf("waybill: cannot read WAYBILL_TLS_CA: %w", err)
		}
		o.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		if !o.TLS.RootCAs.AppendCertsFromPEM(authorities) {
			return fmt.Errorf("waybill: WAYBILL_TLS_CA must name a PEM file, which %s is not", path)
		}
	} else if os.Getenv("WAYBILL_TLS") == "true" {
		o.TLS = &tls.Config{}
	}
	return nil
}

func newConnection(options ClientOptions) (*connection, error) {
	scheme := "http"
	if options.TLS != nil {
		scheme = "https"
	}
	endpoint := options.Endpoint
	if !strings.Contains(endpoint, "://") {
		endpoint = scheme + "://" + endpoint
	}
	address, err := url.Parse(strings.TrimSuffix(endpoint, "/"))
	// A query or a fragment would swallow the path of each call.
	if err != nil || !namesServer(address) || strings.ContainsAny(endpoint, "?#") ||
		(address.Scheme != scheme && address.Scheme != "https") {
		const format = "waybill: the endpoint must be HOST:PORT, or an %s URL without credentials"
		return nil, fmt.Errorf(format, scheme)
	}
	if (options.AccessKey == "") != (options.SecretKey == "") {
		return nil, errors.New("waybill: give both an access key and a secret key, or neither")
	}
	config := cmp.Or(options.TLS, &tls.Config{}).Clone()
	config.ServerName = cmp.Or(config.ServerName, address.Hostname())
	config.NextProtos = []string{"http/1.1"}
	return &connection{
		url:       address,
		namespace: options.Namespace,
		accessKey: options.AccessKey,
		secretKey: options.SecretKey,
		tls:       config,
		transport: &http.Transport{
			DialContext:         (&net.Dialer{Timeout: connectTimeout}).DialContext,
			TLSClientConfig:     config,
			TLSHandshakeTimeout: connectTimeout,
			DisableCompression:  true,
			IdleConnTimeout:     idleTimeout,
			MaxIdleConnsPerHost: idleConnectionsMax,
		},
	}, nil
}

// namesServer rejects a port that no server can have, whose calls would pass for an outage.
func namesServer(address *url.URL) bool {
	_, err := strconv.ParseUint(cmp.Or(address.Port(), "0"), 10, 16)
	return err == nil && address.Host != "" && address.User == nil
}

func (c *connection) newRequest(ctx context.Context, call request) (*http.Request, error) {
	var body []byte
	if call.body != nil {
		var err error
		if body, err = encode(call.body); err != nil {
			return nil, err
		}
	}
	address := c.url.String() + "/v1" + call.path
	outgoing, err := http.NewRequestWithContext(ctx, call.method, address, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	if c.namespace != "" {
		outgoing.Header.Set("X-Mq-Namespace", c.namespace)
	}
	if c.accessKey != "" {
		outgoing.SetBasicAuth(c.accessKey, c.secretKey)
	}
	return outgoing, nil
}

func (c *connection) try(ctx context.Context, call request, out any) error {
	limited, cancel := context.WithTimeout(ctx, call.wait+responseTimeout)
	defer cancel()
	outgoing, err := c.newRequest(limited, call)
	if err != nil {
		return err
	}
	response, err := c.transport.RoundTrip(outgoing)
	if err != nil {
		return c.explain(ctx, err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		return responseError(response.StatusCode, body, c.isProven.Load())
	}
	if err == nil {
		// This fails if a proxy has cut the body short, or has sent a page of its own.
		err = json.Unmarshal(body, cmp.Or(out, any(&struct{}{})))
	}
	if err != nil {
		return c.explain(ctx, err)
	}
	c.isProven.Store(true)
	return nil
}

// explain converts an error of the network.
func (c *connection) explain(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	if _, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		advice := "use a host that it names, and give its authority in WAYBILL_TLS_CA"
		return fmt.Errorf("waybill: cannot verify the certificate of %s (%w); %s", c.url, err, advice)
	}
	// A NAT that has dropped one connection has dropped the idle ones too, and each of them would
	// cost a further try its whole time.
	c.transport.CloseIdleConnections()
	advice := "check WAYBILL_ENDPOINT, or start a server with `waybill standalone`"
	operation, ok := errors.AsType[*net.OpError](err)
	return &outage{
		cause:       fmt.Errorf("no response from %s (%w); %s", c.url, err, advice),
		hadNoEffect: ok && operation.Op == "dial",
	}
}
