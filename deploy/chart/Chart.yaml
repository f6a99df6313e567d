apiVersion: v2
name: flotilla
description: A Redis-compatible store that loses no acknowledged write
keywords: [redis, valkey, database, raft]
version: 0.6.0
appVersion: 0.6.0
# For the `sleep` action.
kubeVersion: ">=1.30.0-0"
