// Command netpol enforces NetworkPolicies on a self-built kind node, with the library that kind's own nodes use.
//
// The node's entrypoint sends the first packet of each forwarded connection to a netfilter queue, and the library
// judges it. The library's own dataplane is not used: its nftables rules need a kernel feature that some machines lack,
// and each try to load them makes the kernel drop all packets that wait in the queue.
//
// go.mod has the same versions of Kubernetes' libraries as ../coredns, so that Go compiles them only once.
package main

import (
	"context"
	"log"

	"github.com/florianl/go-nfqueue/v2"
	"k8s.io/client-go/informers"
	"k8s.io/client-go/kubernetes"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/kube-network-policies/pkg/api"
	"sigs.k8s.io/kube-network-policies/pkg/network"
	"sigs.k8s.io/kube-network-policies/pkg/networkpolicy"
	"sigs.k8s.io/kube-network-policies/pkg/podinfo"
)

const (
	queueNumber = 100 // This must match the rule in the node's entrypoint.
	queueLength = 1024
	headerBytes = 128
	noNode      = "(none)" // Only the library's dataplane needs the node's name.
)

func main() {
	ctx := context.Background()
	engine := syncedEngine(ctx)
	queue := must(nfqueue.Open(&nfqueue.Config{
		NfQueue:      queueNumber,
		MaxQueueLen:  queueLength,
		MaxPacketLen: headerBytes,
		Copymode:     nfqueue.NfQnlCopyPacket,
		Flags:        nfqueue.NfQaCfgFlagGSO,
	}))
	carryOn := func(err error) int {
		if err != nil {
			log.Print(err)
		}
		return 0
	}
	answer := func(queued nfqueue.Attribute) int {
		return carryOn(queue.SetVerdict(*queued.PacketID, verdict(ctx, engine, *queued.Payload)))
	}
	if err := queue.RegisterWithErrorFunc(ctx, answer, carryOn); err != nil {
		log.Fatal(err)
	}
	select {}
}

// syncedEngine returns once it knows all Pods, namespaces and policies. Until then the kernel drops new connections.
func syncedEngine(ctx context.Context) *networkpolicy.PolicyEngine {
	config := must(rest.InClusterConfig())
	config.ContentType = "application/vnd.kubernetes.protobuf"
	factory := informers.NewSharedInformerFactory(kubernetes.NewForConfigOrDie(config), 0)
	pods := factory.Core().V1().Pods()
	namespaces := factory.Core().V1().Namespaces()
	addresses := []podinfo.IPResolver{must(podinfo.NewInformerResolver(pods.Informer()))}
	provider := must(podinfo.NewInformerProvider(pods, namespaces, nil, localPods{}, addresses))
	policies := networkpolicy.NewStandardNetworkPolicy(noNode, namespaces, pods, factory.Networking().V1().NetworkPolicies())
	factory.Start(ctx.Done())
	factory.WaitForCacheSync(ctx.Done())
	return networkpolicy.NewPolicyEngine(provider, []api.PolicyEvaluator{policies})
}

func verdict(ctx context.Context, engine *networkpolicy.PolicyEngine, headers []byte) int {
	packet, err := network.ParsePacket(headers)
	if err != nil {
		log.Print(err)
		return nfqueue.NfDrop
	}
	if allowed, err := engine.EvaluatePacket(ctx, &packet); err != nil || !allowed {
		return nfqueue.NfDrop
	}
	return nfqueue.NfAccept
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}
