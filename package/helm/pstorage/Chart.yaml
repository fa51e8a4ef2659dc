apiVersion: v2
name: pstorage
description: Replicated storage on the nodes' own disks, with its CSI driver
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.30.0-0"
