package waybill

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"sync"
	"time"

	"waybill.dev/waybill/internal/testserver"
)

const (
	defaultTimeout  = 30 * time.Second
	firstPause      = 50 * time.Millisecond
	longestPause    = time.Second
	warningInterval = 30 * time.Second
	warningsMax     = 100
)

// ClientOptions says how to reach a server. An empty field takes the value of its environment
// variable at the client's first call.
type ClientOptions struct {
	Endpoint     string        // HOST:PORT or a URL; WAYBILL_ENDPOINT, or else 127.0.0.1:8081
	AccessKey    string        // WAYBILL_ACCESS_KEY
	SecretKey    string        // WAYBILL_SECRET_KEY
	TLS          *tls.Config   // turns TLS on; WAYBILL_TLS=true, or the PEM file WAYBILL_TLS_CA
	Namespace    string        // WAYBILL_NAMESPACE, or else that in WAYBILL_QUEUE
	OutboxSchema string        // of the SQL function send; WAYBILL_OUTBOX_SCHEMA, or else waybill
	Timeout      time.Duration // for which a call is repeated; by default 30 s
	Logger       *slog.Logger  // by default slog.Default()
}

// Client has the connections to one server. It needs no closing, and goroutines can share it.
type Client struct {
	options ClientOptions

	mu         sync.Mutex
	current    *connection
	testServer *string // that of the current connection
	warnedAt   map[string]time.Time
}

var defaultClient = NewClient(nil)

// NewClient returns a client that connects at its first call. The options may be nil.
func NewClient(options *ClientOptions) *Client {
	return &Client{options: orZero(options)}
}

func orZero[T any](pointer *T) (value T) {
	if pointer != nil {
		value = *pointer
	}
	return value
}

// podNamespace returns the namespace of the pod's queue. A pod of staging%videos must not reach
// production's queues.
func podNamespace() string {
	if namespace, _, found := strings.Cut(os.Getenv("WAYBILL_QUEUE"), "%"); found {
		return namespace
	}
	return ""
}

func (c *Client) connection() (*connection, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	testServer := testserver.Endpoint.Load()
	if c.current != nil && c.testServer == testServer {
		return c.current, nil
	}
	options := c.options
	options.Namespace = cmp.Or(options.Namespace, os.Getenv("WAYBILL_NAMESPACE"), podNamespace())
	if testServer != nil {
		options = ClientOptions{Endpoint: *testServer, Namespace: options.Namespace}
	} else if err := options.readVariables(); err != nil {
		return nil, err
	}
	current, err := newConnection(options)
	c.current, c.testServer = current, testServer
	return current, err
}

// try makes one request, and decodes the response into out, which may be nil.
func (c *Client) try(ctx context.Context, call request, out any) error {
	connection, err := c.connection()
	if err != nil {
		return err
	}
	return connection.try(ctx, call, out)
}

// call makes a request, and repeats it for the client's timeout.
func (c *Client) call(ctx context.Context, call request, out any) error {
	return c.repeat(ctx, func() error { return c.try(ctx, call, out) })
}

func (c *Client) timeout() time.Duration { return cmp.Or(c.options.Timeout, defaultTimeout) }

// repeat tries again during an outage, for the client's timeout.
func (c *Client) repeat(ctx context.Context, try func() error) error {
	return c.repeatUntil(ctx, time.Now().Add(c.timeout()), try)
}

// persist tries again during an outage, until the context ends.
func (c *Client) persist(ctx context.Context, try func() error) error {
	return c.repeatUntil(ctx, time.Time{}, try)
}

func (c *Client) repeatUntil(ctx context.Context, deadline time.Time, try func() error) error {
	for pause := firstPause; ; pause = min(2*pause, longestPause) {
		err := try()
		if !errors.Is(err, ErrUnavailable) || (!deadline.IsZero() && time.Now().After(deadline)) {
			return err
		}
		// A single failure is no outage: a proxy may just have closed an idle connection.
		if pause > firstPause {
			c.warnRarely("waybill: a call has failed, retrying", "error", err)
		}
		if !sleep(ctx, pause) {
			return fmt.Errorf("%w; the last try: %w", ctx.Err(), err)
		}
	}
}

// sleep returns false if the context ends first.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-time.After(duration):
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

func (c *Client) logger() *slog.Logger { return cmp.Or(c.options.Logger, slog.Default()) }

// warnRarely logs a line that many calls may cause.
func (c *Client) warnRarely(message string, attributes ...any) {
	c.mu.Lock()
	isDue := time.Since(c.warnedAt[message]) > warningInterval
	if isDue {
		if c.warnedAt == nil || len(c.warnedAt) >= warningsMax {
			c.warnedAt = map[string]time.Time{}
		}
		c.warnedAt[message] = time.Now()
	}
	c.mu.Unlock()
	if isDue {
		c.logger().Warn(message, attributes...)
	}
}

func (c *Client) passOn(warnings []string) {
	for _, warning := range warnings {
		c.warnRarely("waybill: " + warning)
	}
}
