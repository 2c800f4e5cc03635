// Shared by first_job.go and worker.go: go run first_job.go call.go
package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"log"
	"net/http"
	"os"
	"time"
)

type fields map[string]any

type message struct {
	ReceiptHandle, Body string
	Properties          map[string]string
}

type answer struct {
	MessageID, Result string
	Messages          []message
	Error             any
	status            int
}

// call repeats a request through an outage, until the context ends.
func call(until context.Context, method, path string, body fields) answer {
	for {
		result := callOnce(method, path, body)
		switch result.status {
		case 200, 409: // 409 says that the job is cancelled, has timed out, or runs elsewhere.
			return result
		case 0, 408, 429, 500, 502, 503, 504:
			if until.Err() != nil {
				return result
			}
			log.Printf("%v, retrying", result.Error)
			time.Sleep(500 * time.Millisecond)
		default:
			log.Fatalln(result.status, result.Error)
		}
	}
}

func callOnce(method, path string, body fields) (result answer) {
	api := "http://" + cmp.Or(os.Getenv("ROCKETMQ_ENDPOINTS"), "127.0.0.1:8081") + "/v1/"
	request := must(http.NewRequest(method, api+path, bytes.NewReader(must(json.Marshal(body)))))
	response, err := (&http.Client{Timeout: 15 * time.Second}).Do(request)
	if err != nil {
		return answer{Error: err}
	}
	defer response.Body.Close()
	if err := json.NewDecoder(response.Body).Decode(&result); err != nil {
		return answer{Error: err}
	}
	result.status = response.StatusCode
	return result
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
