apiVersion: v2
name: kvd
description: A replicated key-value store with the API of etcd
type: application
version: 0.4.0
# The version of kvd, and by default the tag of its image.
appVersion: 0.4.0
# Older versions have no action `sleep` for a container that is about to stop.
kubeVersion: ">=1.30.0-0"
keywords: [kvd, etcd, key-value, raft]
