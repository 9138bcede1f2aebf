// Records pods: a real kube-apiserver gets the calls of a controller, the scheduler, a network plugin
// and the kubelet, and so adds its defaults and the managed fields of each.

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	nodeName = "node-pool-a-00000000"
	hostIP   = "10.128.111.111"
	podIP    = "10.244.122.122"
)

// The time of all that an update of the status changes. No other time of a recorded pod is near it.
var statusTime = time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)

// The parts of kube-apiserver's response that the other calls need.
type createdPod struct {
	Metadata struct{ Name, UID string }
	Spec     struct {
		Containers, InitContainers []createdContainer
		Volumes                    []struct{ Name string }
	}
}

type createdContainer struct {
	Name, Image  string
	VolumeMounts []struct {
		Name      string `json:"name"`
		MountPath string `json:"mountPath"`
	}
	Resources struct{ Requests, Limits object }
}

func recordPods(client *clientv3.Client) error {
	server, err := startAPIServer()
	if err != nil {
		return err
	}
	defer server.end()
	recorded := make(pods, *workloads)
	for workload := range recorded {
		if recorded[workload], err = recordPod(server, client, workload); err != nil {
			return fmt.Errorf("recording workload %d: %w", workload, err)
		}
	}
	text, err := json.Marshal(recorded)
	if err != nil {
		return err
	}
	return os.WriteFile(*podsFile, text, 0o600)
}

func recordPod(server *apiServer, client *clientv3.Client, workload int) (template, error) {
	begin, random := time.Now(), seeded(workload, 0, 5)
	namespace, pod := podOf(workload)
	var created createdPod
	if err := server.ensureNamespace(namespace); err != nil {
		return template{}, err
	}
	path := "/api/v1/namespaces/" + namespace + "/pods"
	if err := server.call("kube-controller-manager", http.MethodPost, path, pod, &created); err != nil {
		return template{}, err
	}
	name, sandbox := created.Metadata.Name, text(random, hexDigits, 64)
	binding := object{"metadata": object{"name": name}, "target": object{"name": nodeName}}
	network := object{"cni.example.com/sandbox": sandbox, "cni.example.com/podIPs": podIP + "/32"}
	status, containerIDs := statusOf(created, random)
	for _, step := range []struct {
		manager, method, path string
		body                  object
	}{
		{"kube-scheduler", http.MethodPost, "/binding", binding},
		{"network-plugin", http.MethodPatch, "", object{"metadata": object{"annotations": network}}},
		{"kubelet", http.MethodPatch, "/status", object{"status": status}},
	} {
		if err := server.call(step.manager, step.method, path+"/"+name+step.path, step.body, nil); err != nil {
			return template{}, err
		}
	}
	key := prefix + "pods/" + namespace + "/" + name
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	stored, err := client.Get(ctx, key)
	if err != nil || len(stored.Kvs) == 0 {
		return template{}, fmt.Errorf("%s is not in the store: %v", key, err)
	}
	recorded := template{Key: key[:len(key)-suffixLength], Value: stored.Kvs[0].Value}
	err = varyTexts(&recorded, created, sandbox, containerIDs)
	recorded.varyTimes(begin, time.Now(), false)
	recorded.varyTimes(statusTime, statusTime, true)
	return recorded, err
}

func varyTexts(recorded *template, created createdPod, sandbox string, containerIDs []string) (err error) {
	vary := func(found string, length int, letters string, isStatus bool) {
		if err == nil {
			err = recorded.vary(found, length, letters, isStatus)
		}
	}
	vary(created.Metadata.Name, suffixLength, suffixLetters, false)
	// Admission adds the last volume, for the token, with a generated name.
	vary(created.Spec.Volumes[len(created.Spec.Volumes)-1].Name, suffixLength, suffixLetters, false)
	uid := ""
	for _, group := range strings.SplitAfter(created.Metadata.UID, "-") {
		digits := strings.TrimSuffix(group, "-")
		vary(uid+digits, len(digits), hexDigits, false)
		uid += group
	}
	vary(nodeName, 8, hexDigits, false)
	vary(sandbox, len(sandbox), hexDigits, false)
	for _, address := range []string{hostIP, podIP} {
		vary(address[:len(address)-4], 2, "0123456789", false)
		vary(address, 2, "0123456789", false)
	}
	for _, id := range containerIDs {
		vary(id, len(id), hexDigits, true)
	}
	return err
}

// The status of a running pod, and the ids of its containers.
func statusOf(pod createdPod, random *rand.Rand) (status object, containerIDs []string) {
	now := time.Now().UTC().Format(time.RFC3339)
	statuses := func(containers []createdContainer) (all []object) {
		for _, container := range containers {
			id := text(random, hexDigits, 64)
			containerIDs = append(containerIDs, id)
			repository, _, _ := strings.Cut(container.Image, ":")
			all = append(all, object{
				"name": container.Name, "ready": true, "started": true, "restartCount": 0,
				"image":              container.Image,
				"imageID":            repository + "@sha256:" + text(random, hexDigits, 64),
				"containerID":        "containerd://" + id,
				"state":              object{"running": object{"startedAt": statusTime}},
				"volumeMounts":       container.VolumeMounts,
				"allocatedResources": container.Resources.Requests,
				"resources":          object{"requests": container.Resources.Requests, "limits": container.Resources.Limits},
			})
		}
		return all
	}
	condition := func(kind string, since any) object {
		return object{"type": kind, "status": "True", "lastTransitionTime": since}
	}
	status = object{
		"phase": "Running", "startTime": now,
		"hostIP": hostIP, "hostIPs": []object{{"ip": hostIP}},
		"podIP": podIP, "podIPs": []object{{"ip": podIP}},
		"conditions": []object{
			condition("PodReadyToStartContainers", now), condition("Initialized", now),
			condition("Ready", statusTime), condition("ContainersReady", statusTime),
		},
		"containerStatuses":     statuses(pod.Spec.Containers),
		"initContainerStatuses": statuses(pod.Spec.InitContainers),
	}
	return status, containerIDs
}
