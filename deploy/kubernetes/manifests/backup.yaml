# Nightly backups for leasenode.yaml.
# Generated from the Helm chart by "make manifests". Do not edit.
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: leasenode-backups
  # Not the labels of the data volumes, which a restore deletes.
  labels:
    app.kubernetes.io/name: leasenode-backup
    app.kubernetes.io/instance: leasenode
  annotations:
    helm.sh/resource-policy: keep
spec:
  accessModes:
    - ReadWriteOnce
  resources:
    requests:
      storage: 1Gi
---
apiVersion: batch/v1
kind: CronJob
metadata:
  name: leasenode-backup
  labels:
    app.kubernetes.io/name: leasenode
    app.kubernetes.io/instance: leasenode
    app.kubernetes.io/version: "0.2.0-dev"
spec:
  schedule: "17 2 * * *"
  concurrencyPolicy: Forbid
  # Each job logs the file name of its backup.
  successfulJobsHistoryLimit: 14
  jobTemplate:
    spec:
      template:
        metadata:
          labels:
            app.kubernetes.io/name: leasenode-backup
            app.kubernetes.io/instance: leasenode
        spec:
          restartPolicy: OnFailure
          automountServiceAccountToken: false
          enableServiceLinks: false
          securityContext:
            fsGroup: 65532
            fsGroupChangePolicy: OnRootMismatch
            runAsGroup: 65532
            runAsNonRoot: true
            runAsUser: 65532
            seccompProfile:
              type: RuntimeDefault
          containers:
            - name: backup
              args:
                - backup
                - save
                - /backups
                - --keep=14
              image: leasenode:0.2.0-dev
              imagePullPolicy: IfNotPresent
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities:
                  drop:
                    - ALL
              env:
                - name: POD_NAME
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.name
                - name: POD_NAMESPACE
                  valueFrom:
                    fieldRef:
                      fieldPath: metadata.namespace
                - name: LEASENODE_ENDPOINTS
                  value: leasenode-0.$(POD_NAMESPACE).svc.cluster.local:7201,leasenode-1.$(POD_NAMESPACE).svc.cluster.local:7201,leasenode-2.$(POD_NAMESPACE).svc.cluster.local:7201
              resources:
                limits:
                  memory: 512Mi
                requests:
                  cpu: 10m
                  memory: 32Mi
              volumeMounts:
                - name: backups
                  mountPath: /backups
          volumes:
            - name: backups
              persistentVolumeClaim:
                claimName: leasenode-backups
