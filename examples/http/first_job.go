// Sends a job, waits for it, and prints its result.
package main

import (
	"context"
	"fmt"
)

func main() {
	ctx := context.Background()
	id := call(ctx, "POST", "topics/greetings/messages", fields{"body": "world"}).MessageID
	job := call(ctx, "GET", "topics/greetings/groups/greeters/jobs/"+id+"?waitMs=60000", fields{})
	fmt.Println(job.Result)
}
