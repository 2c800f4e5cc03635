package waybill

import (
	"bufio"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"io"
	"net"
	"net/http"
	"strings"
	"time"
)

const (
	// The server sends a comment at least every 30 s.
	silenceMax    = 35 * time.Second
	errorBytesMax = 64 << 10
)

// event is one of a session's stream, or the library's own "reopened".
type event struct {
	name     string
	Delivery string
	Reason   StopReason
	InMs     int64
}

// readStream passes on the events of one stream, until it ends. newCall gets its two addresses.
//
// The server takes a plain close between those for the worker's death. So the stream has a
// connection of its own, which a living worker only ever resets.
func (c *connection) readStream(
	ctx context.Context, newCall func(local, remote string) request, onEvent func(event),
) error {
	dialer := net.Dialer{Timeout: connectTimeout}
	address := net.JoinHostPort(c.url.Hostname(), cmp.Or(c.url.Port(), c.url.Scheme))
	socket, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return c.explain(ctx, err)
	}
	reset := func() {
		socket.(*net.TCPConn).SetLinger(0)
		socket.Close()
	}
	defer reset()
	defer context.AfterFunc(ctx, reset)()

	call := newCall(socket.LocalAddr().String(), socket.RemoteAddr().String())
	outgoing, err := c.newRequest(ctx, call)
	if err != nil {
		return err
	}
	channel := socket
	if c.url.Scheme == "https" {
		channel = tls.Client(socket, c.tls)
	}
	socket.SetDeadline(time.Now().Add(silenceMax))
	if err := outgoing.Write(channel); err != nil {
		return c.explain(ctx, err)
	}
	response, err := http.ReadResponse(bufio.NewReader(channel), outgoing)
	if err != nil {
		return c.explain(ctx, err)
	}
	if response.StatusCode != http.StatusOK {
		body, _ := io.ReadAll(io.LimitReader(response.Body, errorBytesMax))
		return responseError(response.StatusCode, body, c.isProven.Load())
	}

	var next event
	lines := bufio.NewScanner(response.Body)
	for lines.Scan() {
		socket.SetDeadline(time.Now().Add(silenceMax))
		field, value, _ := strings.Cut(lines.Text(), ":")
		switch {
		case field == "event":
			next.name = strings.TrimSpace(value)
		case field == "data":
			// The data of an unknown event may have any form.
			_ = json.Unmarshal([]byte(value), &next)
		case lines.Text() == "":
			onEvent(next)
			next = event{}
		}
	}
	if err := lines.Err(); err != nil {
		return c.explain(ctx, err)
	}
	return nil
}
