apiVersion: v2
name: gridkv
description: A replicated key-value store for Redis clients, as a StatefulSet of equal pods
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.30.0-0"
keywords: [cache, key-value, redis]
