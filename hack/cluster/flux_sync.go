// Syncs the manifests on standard input with the libraries of Flux's kustomize-controller, for the end-to-end scenarios.
//
//	flux-sync apply                Apply the objects, and print the action for each.
//	flux-sync wait KUSTOMIZATION   Fail unless the objects are healthy by the file's spec.healthCheckExprs within ten seconds.
//	flux-sync prune                Delete the objects, as when they are removed from Git.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/fluxcd/cli-utils/pkg/kstatus/polling"
	"github.com/fluxcd/cli-utils/pkg/kstatus/polling/clusterreader"
	"github.com/fluxcd/cli-utils/pkg/kstatus/polling/engine"
	"github.com/fluxcd/pkg/apis/kustomize"
	"github.com/fluxcd/pkg/runtime/cel"
	"github.com/fluxcd/pkg/ssa"
	"github.com/fluxcd/pkg/ssa/normalize"
	"github.com/fluxcd/pkg/ssa/utils"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/tools/clientcmd"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/yaml"
)

var owner = ssa.Owner{Field: "kustomize-controller", Group: "kustomize.toolkit.fluxcd.io"}

func main() {
	log.SetFlags(0)
	ctx := context.Background()
	config := must(clientcmd.BuildConfigFromFlags("", os.Getenv("KUBECONFIG")))
	config.QPS = -1
	kube := must(client.New(config, client.Options{}))
	objects := must(utils.ReadObjects(os.Stdin))
	check(normalize.UnstructuredList(objects))

	switch arguments := os.Args[1:]; {
	case len(arguments) == 1 && arguments[0] == "apply":
		manager := ssa.NewResourceManager(kube, nil, owner)
		manager.SetOwnerLabels(objects, "clusters", "flux-system")
		fmt.Println(must(manager.ApplyAll(ctx, objects, applyOptions())))
	case len(arguments) == 2 && arguments[0] == "wait":
		manager := ssa.NewResourceManager(kube, newPoller(kube, arguments[1]), owner)
		check(manager.Wait(objects, ssa.WaitOptions{Interval: 2 * time.Second, Timeout: 10 * time.Second, FailFast: true}))
	case len(arguments) == 1 && arguments[0] == "prune":
		manager := ssa.NewResourceManager(kube, nil, owner)
		fmt.Println(must(manager.DeleteAll(ctx, objects, ssa.DefaultDeleteOptions())))
	default:
		log.Fatal("usage: flux-sync apply | wait KUSTOMIZATION | prune")
	}
}

// applyOptions returns the options with which kustomize-controller skips objects and takes over kubectl's fields.
func applyOptions() ssa.ApplyOptions {
	options := ssa.DefaultApplyOptions()
	options.IfNotPresentSelector = map[string]string{owner.Group + "/ssa": "IfNotPresent"}
	options.Cleanup.FieldManagers = []ssa.FieldManager{
		{Name: "kubectl", OperationType: metav1.ManagedFieldsOperationApply},
		{Name: "kubectl", OperationType: metav1.ManagedFieldsOperationUpdate},
	}
	return options
}

// newPoller returns a poller that uses the health checks of a Kustomization, and kstatus for other kinds.
func newPoller(kube client.Client, path string) *polling.StatusPoller {
	var kustomization struct {
		Spec struct{ HealthCheckExprs []kustomize.CustomHealthCheck }
	}
	check(yaml.Unmarshal(must(os.ReadFile(path)), &kustomization))
	newReader := must(cel.NewStatusReader(kustomization.Spec.HealthCheckExprs))
	return polling.NewStatusPoller(kube, kube.RESTMapper(), polling.Options{
		CustomStatusReaders:  []engine.StatusReader{newReader(kube.RESTMapper())},
		ClusterReaderFactory: engine.ClusterReaderFactoryFunc(clusterreader.NewDirectClusterReader),
	})
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
