# The storage pods fill these objects, and can do so again from the disks. They have no data here, so an upgrade leaves it alone.
apiVersion: v1
kind: ConfigMap
metadata: {{- include "pstorage.metadata" (list . "state") | nindent 2 }}
---
apiVersion: v1
kind: ConfigMap
metadata: {{- include "pstorage.metadata" (list . "restore") | nindent 2 }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "pstorage.metadata" (list . "access") | nindent 2 }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "pstorage.metadata" (list . "keys") | nindent 2 }}
---
apiVersion: v1
kind: Secret
metadata: {{- include "pstorage.metadata" (list . "backup-targets") | nindent 2 }}
