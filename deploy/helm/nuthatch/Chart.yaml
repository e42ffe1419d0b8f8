apiVersion: v2
name: nuthatch
description: A replicated Nuthatch cluster, which speaks the Redis protocol
type: application
version: 0.1.8
appVersion: "0.1.8"
kubeVersion: ">=1.25.0-0"
