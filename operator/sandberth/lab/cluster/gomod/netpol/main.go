// Command netpol enforces NetworkPolicies on a self-built kind node, with the library that kind's own nodes use.
//
// The node's entrypoint sends the first packet of each forwarded connection to a netfilter queue, and the library
// accepts or drops it. The library's own nftables rules are not used, because they need a kernel feature that some
// machines lack. On those the library logs one error, and still answers the queue.
//
// The library learns a Pod's address from the API server, about a second after the Pod's containers have started.
// Kubernetes requires that policies hold from the first instant. kind's nodes ask the container runtime through NRI,
// which Debian's containerd lacks, so this program reads the records that the CNI plugins keep on the node.
//
// go.mod has the same versions of Kubernetes' libraries as ../coredns, so that Go compiles them only once.
package main

import (
	"context"
	"encoding/json"
	"log"
	"os"
	"path/filepath"
	"strings"

	v1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/informers"
	coreinformers "k8s.io/client-go/informers/core/v1"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/cache"
	"sigs.k8s.io/kube-network-policies/pkg/networkpolicy"
)

const (
	queueNumber = 100                    // This must match the rule in the node's entrypoint.
	addressDir  = "/run/nodenet/nodenet" // host-local keeps one file for each address, with the container's ID.
	resultDir   = "/var/lib/cni/results" // The container runtime keeps the arguments of each CNI call here.
)

// The library reloads its nftables rules whenever a restricted Pod on its node changes. Each reload, even a failed one,
// makes the kernel drop all packets that wait in the queue. With the name of a node that does not exist, it never
// reloads them. Its decisions on packets do not depend on the name.
const noSuchNode = "(none)"

// unknownPod stands for a local Pod that the API server has not announced yet, or has already removed.
// A NetworkPolicy in default-cni.yaml denies all of its traffic.
var unknownPod = &v1.Pod{ObjectMeta: metav1.ObjectMeta{
	Namespace: "kube-system", Name: "unknown", Labels: map[string]string{"app": "nodenet-unknown-pod"},
}}

func main() {
	config, err := rest.InClusterConfig()
	if err != nil {
		log.Fatal(err)
	}
	config.ContentType = "application/vnd.kubernetes.protobuf"
	client := kubernetes.NewForConfigOrDie(config)
	factory := informers.NewSharedInformerFactory(client, 0)
	controller, err := networkpolicy.NewController(
		client,
		factory.Networking().V1().NetworkPolicies(),
		factory.Core().V1().Namespaces(),
		localPods{factory.Core().V1().Pods()},
		nil, nil, nil, nil, // Only AdminNetworkPolicies need these.
		// NRI stays enabled although it cannot connect, because this version crashes on an unknown address without it.
		networkpolicy.Config{NodeName: noSuchNode, QueueID: queueNumber},
	)
	if err != nil {
		log.Fatal(err)
	}
	ctx := context.Background()
	factory.Start(ctx.Done())
	log.Fatal(controller.Run(ctx))
}

// localPods and localInformer only pass a localIndexer to the library.
type localPods struct{ coreinformers.PodInformer }

func (p localPods) Informer() cache.SharedIndexInformer {
	return localInformer{p.PodInformer.Informer()}
}

type localInformer struct{ cache.SharedIndexInformer }

func (i localInformer) GetIndexer() cache.Indexer {
	return localIndexer{i.SharedIndexInformer.GetIndexer()}
}

type localIndexer struct{ cache.Indexer }

// ByIndex returns the Pods with an address, which is the library's only index. This node's records come first.
func (i localIndexer) ByIndex(index, address string) ([]any, error) {
	record, err := os.ReadFile(filepath.Join(addressDir, address))
	if err != nil {
		return i.Indexer.ByIndex(index, address)
	}
	container, _, _ := strings.Cut(string(record), "\r\n")
	arguments := cniArguments(container)
	pod, found, _ := i.GetByKey(arguments["K8S_POD_NAMESPACE"] + "/" + arguments["K8S_POD_NAME"])
	if !found || string(pod.(*v1.Pod).UID) != arguments["K8S_POD_UID"] {
		return []any{unknownPod}, nil
	}
	return []any{pod}, nil
}

// cniArguments returns what the container runtime told the CNI plugins about a container, or nothing if unknown.
func cniArguments(container string) map[string]string {
	var result struct{ CniArgs [][2]string }
	content, err := os.ReadFile(filepath.Join(resultDir, "nodenet-"+container+"-eth0"))
	if err != nil || json.Unmarshal(content, &result) != nil {
		return nil
	}
	arguments := map[string]string{}
	for _, pair := range result.CniArgs {
		arguments[pair[0]] = pair[1]
	}
	return arguments
}
