// Answers each job with a greeting. A job must end, or be extended, within invisibleMs.
package main

func main() {
	for {
		jobs := call("POST", "topics/greetings/groups/greeters/receive", fields{"invisibleMs": 60000})
		for _, job := range jobs.Messages {
			call("POST", "leases/"+job.ReceiptHandle+"/ack", fields{"result": "hello " + job.Body})
		}
	}
}
