// Invents workloads: each has its own names, images, settings and volumes, and some share a sidecar.

package main

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// A JSON object.
type object = map[string]any

var words = strings.Fields(`account admin agent alert api archive audit auth backend batch billing broker bucket
	cache cart catalog checkout client cluster config connect consumer content cron customer data delivery device
	email engine event export feature feed filter fraud gateway graph history image import index ingest inventory
	invoice job ledger limit loader login media message metric mobile model monitor notify offer order partner
	payment policy pool portal price primary profile proxy query queue rating region replica report retry review
	router scheduler search session shard shipping storage stream sync task tenant timeout token topic trace
	upload user vault video wallet web worker`)

// A common word, or a name that few other workloads have.
func word(random *rand.Rand) string {
	if random.IntN(4) > 0 {
		return words[random.IntN(len(words))]
	}
	name := ""
	for range 2 + random.IntN(3) {
		name += text(random, "bdfgklmnprstvz", 1) + text(random, "aeiou", 1)
	}
	return name
}

func phrase(random *rand.Rand, length int, separator string) string {
	parts := make([]string, length)
	for at := range parts {
		parts[at] = word(random)
	}
	return strings.Join(parts, separator)
}

func text(random *rand.Rand, letters string, length int) string {
	drawn := make([]byte, length)
	for at := range drawn {
		drawn[at] = letters[random.IntN(len(letters))]
	}
	return string(drawn)
}

func uuid(random *rand.Rand) string {
	digits := text(random, hexDigits, 32)
	return strings.Join([]string{digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]}, "-")
}

// The namespace of a workload, and the pod that its ReplicaSet creates.
func podOf(workload int) (string, object) {
	random := seeded(workload, 0, 2)
	namespace := fmt.Sprintf("%s-%d", word(seeded(workload/5, 0, 3)), workload/5)
	app, hash := phrase(random, 2, "-"), text(random, suffixLetters, 10)
	var volumes, mounts []object
	for at := range 1 + random.IntN(5) {
		name := fmt.Sprintf("%s-%d", word(random), at)
		sources := []object{
			{"name": name, "configMap": object{"name": app + "-" + word(random)}},
			{"name": name, "secret": object{"secretName": app + "-" + word(random)}},
			{"name": name, "emptyDir": object{}},
		}
		volumes = append(volumes, sources[random.IntN(len(sources))])
		mounts = append(mounts, object{"name": name, "mountPath": "/etc/" + word(random) + "/" + name})
	}
	containers := []object{container(random, app, 15+random.IntN(35), mounts)}
	if random.IntN(3) == 0 {
		containers = append(containers, container(random, "helper-"+word(random), 4+random.IntN(10), mounts[:1]))
	}
	if sidecar := random.IntN(6); sidecar < 4 {
		containers = append(containers, container(seeded(sidecar, 0, 4), fmt.Sprint("sidecar-", sidecar), 20, nil))
	}
	labels := object{
		"app.kubernetes.io/name":       app,
		"app.kubernetes.io/instance":   app + "-" + word(random),
		"app.kubernetes.io/version":    fmt.Sprintf("%d.%d.%d", random.IntN(5), random.IntN(40), random.IntN(10)),
		"app.kubernetes.io/managed-by": "Helm",
		"pod-template-hash":            hash,
		"team":                         word(random),
	}
	annotations := object{"checksum/config": text(random, hexDigits, 64), "prometheus.io/scrape": "true"}
	for range random.IntN(6) {
		annotations[word(random)+".example.com/"+word(random)] = phrase(random, 1+random.IntN(8), " ")
	}
	owner := object{
		"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": app + "-" + hash, "uid": uuid(random),
		"controller": true, "blockOwnerDeletion": true,
	}
	spread := object{
		"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway",
		"labelSelector": object{"matchLabels": object{"app.kubernetes.io/name": app}},
	}
	spec := object{"containers": containers, "volumes": volumes, "topologySpreadConstraints": []object{spread}}
	if random.IntN(3) == 0 {
		first := container(random, "init-"+word(random), random.IntN(8), mounts[:1])
		delete(first, "livenessProbe")
		delete(first, "readinessProbe")
		spec["initContainers"] = []object{first}
	}
	metadata := object{
		"generateName": app + "-" + hash + "-", "labels": labels, "annotations": annotations,
		"ownerReferences": []object{owner},
	}
	return namespace, object{"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
}

func container(random *rand.Rand, name string, variables int, mounts []object) object {
	var environment []object
	for range variables {
		environment = append(environment, variable(random))
	}
	var arguments []string
	for range random.IntN(8) {
		arguments = append(arguments, "--"+phrase(random, 2, "-")+"="+setting(random))
	}
	port := 3000 + random.IntN(7000)
	probe := func(path string) object {
		return object{"httpGet": object{"path": path, "port": port}, "periodSeconds": 5 + random.IntN(25)}
	}
	memory := fmt.Sprintf("%dMi", 64<<random.IntN(6))
	return object{
		"name":           name,
		"image":          fmt.Sprintf("registry.example.com/%s/%s:%s", word(random), name, text(random, hexDigits, 12)),
		"args":           arguments,
		"env":            environment,
		"ports":          []object{{"name": fmt.Sprint("http-", port), "containerPort": port}},
		"volumeMounts":   mounts,
		"livenessProbe":  probe("/healthz"),
		"readinessProbe": probe("/" + word(random) + "/ready"),
		"resources": object{
			"requests": object{"cpu": fmt.Sprintf("%dm", 50+50*random.IntN(20)), "memory": memory},
			"limits":   object{"memory": memory},
		},
		"securityContext": object{
			"runAsUser": 1000 + random.IntN(100), "allowPrivilegeEscalation": false,
			"capabilities": object{"drop": []string{"ALL"}},
		},
	}
}

func variable(random *rand.Rand) object {
	name := strings.ToUpper(phrase(random, 2+random.IntN(2), "_"))
	switch random.IntN(8) {
	case 0:
		secret := object{"name": phrase(random, 2, "-"), "key": word(random)}
		return object{"name": name, "valueFrom": object{"secretKeyRef": secret}}
	case 1:
		return object{"name": name, "valueFrom": object{"fieldRef": object{"fieldPath": "metadata.name"}}}
	}
	return object{"name": name, "value": setting(random)}
}

func setting(random *rand.Rand) string {
	switch random.IntN(6) {
	case 0:
		return fmt.Sprintf("https://%s.%s.svc.cluster.local:%d/%s",
			phrase(random, 2, "-"), word(random), 3000+random.IntN(7000), word(random))
	case 1:
		return uuid(random)
	case 2:
		return fmt.Sprint(random.IntN(10_000))
	case 3:
		return fmt.Sprint(random.IntN(2) == 0)
	}
	return phrase(random, 1+random.IntN(4), ",")
}
