// Injects Istio into the pod on standard input, as `istioctl kube-inject` does.
//
// The arguments are the files with `config` and `values` of Istio's ConfigMap for injection.
package main

import (
	"encoding/json"
	"io"
	"log"
	"os"

	"istio.io/istio/pkg/config/mesh"
	"istio.io/istio/pkg/kube/inject"
)

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	config := must(inject.UnmarshalConfig(must(os.ReadFile(os.Args[1]))))
	values := must(inject.NewValuesConfig(string(must(os.ReadFile(os.Args[2])))))
	pod := must(inject.FromRawToObject(must(io.ReadAll(os.Stdin))))
	warn := func(text string) { log.Print(text) }
	injected := must(inject.IntoObject(nil, config.Templates, values, "", mesh.DefaultMeshConfig(), pod, warn))
	must(os.Stdout.Write(must(json.Marshal(injected))))
}
