apiVersion: v2
name: pstorage-csi
description: The CSI driver for an existing pstorage cluster
version: 0.3.0
appVersion: 0.3.0
# The sidecars need the stable VolumeAttributesClass API.
kubeVersion: ">=1.34.0-0"
