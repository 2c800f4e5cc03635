package waybill

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"
	"time"
)

const (
	defaultStreamLength = 30 * time.Second
	// As long as the overlap of two streams, so pings make no shorter pause fatal.
	pingTime    = 10 * time.Second
	readyTime   = 3 * time.Second
	reopenPause = 500 * time.Millisecond
	closeTime   = 5 * time.Second
	// Proxies commonly allow 30 s or more.
	receiveWait = 20 * time.Second
	// The most jobs in one response, for one queue and for several.
	receiveJobsMax       = 256
	sharedReceiveJobsMax = 32
	hostBytesMax         = 80
)

var foreignCharacter = regexp.MustCompile(`[^\w.:-]`)

type sessionTerms struct {
	Session       string   `json:"session"`
	Queues        []string `json:"queues,omitzero"` // a single queue has its name in the paths
	Concurrency   int      `json:"concurrency"`
	Stuck         int64    `json:"stuck,omitzero"`
	ForMs         int64    `json:"forMs"`
	PingMs        int64    `json:"pingMs,omitzero"`
	LocalAddress  string   `json:"localAddress"`
	RemoteAddress string   `json:"remoteAddress"`
}

// session is a worker's proof of life. While it is open, the server renews the worker's leases.
type session struct {
	client *Client
	queues []*Queue
	terms  sessionTerms
	stuck  atomic.Int64
}

func newSession(queues []*Queue, concurrency int) (*session, error) {
	host, _ := os.Hostname() // Without one, the random part still tells workers apart.
	host = foreignCharacter.ReplaceAllString(host, "-")
	terms := sessionTerms{
		Session:     host[:min(len(host), hostBytesMax)] + "@" + randomID()[:16],
		Concurrency: concurrency,
		ForMs:       millis(defaultStreamLength),
		PingMs:      millis(pingTime),
	}
	if text := os.Getenv("WAYBILL_HEARTBEAT_TIMEOUT_MS"); text != "" {
		length, err := strconv.ParseInt(text, 10, 64)
		if err != nil || length < 1000 || length > 3_600_000 {
			const format = "waybill: WAYBILL_HEARTBEAT_TIMEOUT_MS must be from 1000 to 3600000, not %s"
			return nil, fmt.Errorf(format, text)
		}
		terms.ForMs, terms.PingMs = length, 0
	}
	if len(queues) > 1 {
		for _, queue := range queues {
			terms.Queues = append(terms.Queues, queue.name)
		}
	}
	return &session{client: queues[0].client, queues: queues, terms: terms}, nil
}

func (s *session) isShared() bool { return len(s.queues) > 1 }

func (s *session) path() string {
	if s.isShared() {
		return "/sessions"
	}
	return "/groups/" + url.PathEscape(s.queues[0].name) + "/sessions"
}

func (s *session) openQueues(ctx context.Context) error {
	for _, queue := range s.queues {
		if err := queue.open(ctx); err != nil {
			return err
		}
	}
	return nil
}

// hold keeps a stream open until the context ends, and returns when all its streams have ended.
func (s *session) hold(
	ctx context.Context, hadJobsSince func(time.Time) bool,
	onEvent func(event), onRejection func(error),
) {
	var streams sync.WaitGroup
	defer streams.Wait()
	var isBroken atomic.Bool
	// The next stream overlaps the last third of this one.
	holdTime := time.Duration(s.terms.ForMs)*time.Millisecond*2/3 - reopenPause
	for ctx.Err() == nil {
		// If a balancer has chosen a lost sidecar, another try must succeed within the overlap.
		due := time.NewTimer(min(readyTime, holdTime))
		began, pinged, ended := time.Now(), make(chan struct{}), make(chan struct{})
		onPing := sync.OnceFunc(func() { close(pinged) })
		streams.Go(func() {
			defer close(ended)
			err := s.readStream(ctx, func(next event) {
				switch next.name {
				case "ready":
					due.Reset(holdTime - time.Since(began))
					if isBroken.Swap(false) {
						onEvent(event{name: "reopened"})
					}
				case "ping":
					onPing()
				}
				onEvent(next)
			})
			if errors.Is(err, ErrUnavailable) {
				isBroken.Store(true)
				s.client.warnRarely("waybill: a worker's stream has failed, retrying", "error", err)
			} else if err != nil && ctx.Err() == nil {
				onRejection(err)
			}
		})
		// A connection that a NAT drops silently loses its ping. Without pings, looks never ticks.
		looks := time.Tick(time.Duration(s.terms.PingMs) * time.Millisecond / 2)
		for isDue := false; !isDue; {
			isDue = true
			select {
			case <-pinged:
			case <-looks:
				isDue = hadJobsSince(began)
			case <-due.C:
				sleep(ctx, reopenPause)
			case <-ended:
				sleep(ctx, reopenPause)
			}
		}
		// A server that stops ends its streams without an error.
		select {
		case <-ended:
			isBroken.Store(true)
		default:
		}
	}
}

func (s *session) readStream(ctx context.Context, onEvent func(event)) error {
	connection, err := s.client.connection()
	if err != nil {
		return err
	}
	newCall := func(local, remote string) request {
		terms := s.terms
		terms.LocalAddress, terms.RemoteAddress = local, remote
		terms.Stuck = s.stuck.Load()
		return post(s.path(), terms)
	}
	err = connection.readStream(ctx, newCall, onEvent)
	if isQueueMissing(err) {
		err = s.reopenAfter(err)
		// A worker whose slots are full has no receive that would create the queue again.
		return errors.Join(err, s.openQueues(ctx))
	}
	return err
}

func (s *session) reopenAfter(err error) (converted error) {
	for _, queue := range s.queues {
		converted = queue.reopenAfter(err)
	}
	return converted
}

func (s *session) receiveMax() int {
	if s.isShared() {
		return sharedReceiveJobsMax
	}
	return receiveJobsMax
}

// receive waits for up to count jobs. It repeats the call with one id, so no job is left leased.
func (s *session) receive(ctx context.Context, count int) ([]*delivery, error) {
	body := map[string]any{"waitMs": millis(receiveWait), "attemptId": randomID()}
	return s.receiveWith(ctx, count, body)
}

// next returns a receive as a part of an ack.
func (s *session) next(count int) *nextJobs {
	next := &nextJobs{Session: s.terms.Session, Queues: s.terms.Queues, Max: count}
	next.AttemptID = randomID()
	if !s.isShared() {
		next.Queue = s.queues[0].name
	}
	return next
}

// repeat asks again for the jobs of an ack, whose response is missing.
func (s *session) repeat(ctx context.Context, next *nextJobs) ([]*delivery, error) {
	return s.receiveWith(ctx, next.Max, map[string]any{"waitMs": 0, "attemptId": next.AttemptID})
}

func (s *session) receiveWith(
	ctx context.Context, count int, body map[string]any,
) ([]*delivery, error) {
	call := post(s.queues[0].groupPath()+"/receive", body)
	call.wait = receiveWait
	if s.isShared() {
		call.path = "/sessions/" + s.terms.Session + "/receive"
		body["queues"], body["max"] = s.terms.Queues, count
	} else {
		body["session"], body["batchSize"] = s.terms.Session, count
	}
	var response struct{ Messages []*delivery }
	err := s.client.persist(ctx, func() error {
		if err := s.openQueues(ctx); err != nil {
			return err
		}
		return s.reopenAfter(s.client.try(ctx, call, &response))
	})
	return response.Messages, err
}

// close releases the unfinished jobs, without using their attempts.
func (s *session) close() {
	ctx, cancel := context.WithTimeout(context.Background(), closeTime)
	defer cancel()
	call := request{method: http.MethodDelete, path: s.path() + "/" + s.terms.Session}
	if s.isShared() {
		call = post(call.path+"/close", map[string]any{"queues": s.terms.Queues})
	}
	if err := s.client.call(ctx, call, nil); err != nil {
		s.client.logger().Warn("waybill: cannot close a session, which will expire", "error", err)
	}
}
