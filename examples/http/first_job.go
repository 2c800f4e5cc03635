// Sends a job, waits for it, and prints its result.
package main

import "fmt"

func main() {
	id := call("POST", "topics/greetings/messages", fields{"body": "world"}).MessageID
	job := call("GET", "topics/greetings/groups/greeters/jobs/"+id+"?waitMs=60000", fields{})
	fmt.Println(job.Result)
}
