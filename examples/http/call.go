// Shared by first_job.go and worker.go: go run first_job.go call.go
package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"log"
	"net/http"
	"os"
)

type fields map[string]any

type answer struct {
	MessageID, Result string
	Messages          []struct{ ReceiptHandle, Body string }
	Error             any
}

func call(method, path string, body fields) (result answer) {
	api := "http://" + cmp.Or(os.Getenv("ROCKETMQ_ENDPOINTS"), "127.0.0.1:8081") + "/v1/"
	request := must(http.NewRequest(method, api+path, bytes.NewReader(must(json.Marshal(body)))))
	response := must(http.DefaultClient.Do(request))
	defer response.Body.Close()
	err := json.NewDecoder(response.Body).Decode(&result)
	// 409 says that the job is cancelled, or that another worker has it now.
	if err != nil || (response.StatusCode != 200 && response.StatusCode != 409) {
		log.Fatalln(response.Status, result.Error, err)
	}
	return result
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
