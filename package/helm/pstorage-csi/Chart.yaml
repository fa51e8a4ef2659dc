apiVersion: v2
name: pstorage-csi
description: The CSI driver for an existing pstorage cluster
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.30.0-0"
