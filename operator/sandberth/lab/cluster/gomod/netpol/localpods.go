package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"

	"sigs.k8s.io/kube-network-policies/pkg/api"
)

const (
	addressDir = "/run/nodenet/nodenet" // host-local keeps one file for each address, with the container's ID.
	resultDir  = "/var/lib/cni/results" // The container runtime keeps the arguments of each CNI call here.
)

// localPods finds this node's Pods in the records that the CNI plugins keep.
//
// The API server tells a Pod's address about a second after its containers have started, but Kubernetes requires that
// policies hold from the first instant. kind's own nodes ask the runtime through NRI instead.
type localPods struct{}

// LookupPod returns the UID of the local Pod with an address. It is empty while the runtime has not recorded it.
func (localPods) LookupPod(address string) (uid string, isLocal bool) {
	record, err := os.ReadFile(filepath.Join(addressDir, address))
	if err != nil {
		return "", false
	}
	container, _, _ := strings.Cut(string(record), "\r\n")
	return cniArguments(container)["K8S_POD_UID"], true
}

// GetPodInfoByIP stands in for a local Pod that the API server has not announced yet, or has already removed.
// A NetworkPolicy in default-cni.yaml denies all of its traffic.
func (localPods) GetPodInfoByIP(string) (*api.PodInfo, bool) {
	return &api.PodInfo{
		Name:      "unknown",
		Namespace: &api.Namespace{Name: "kube-system"},
		Labels:    map[string]string{"app": "nodenet-unknown-pod"},
	}, true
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
