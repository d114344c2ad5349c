apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "leasenode.name" . }}
  labels:
    {{- include "leasenode.labels" . | nindent 4 }}
  annotations:
    # Only this Job may act. A failed upgrade can leave another one running.
    leasenode/setup-job: {{ include "leasenode.setupName" . }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ include "leasenode.name" . }}
  # Initialization needs three nodes running, and none becomes ready before it.
  podManagementPolicy: Parallel
  # Update one pod at a time, after the previous one has caught up (/readyz).
  updateStrategy:
    type: RollingUpdate
  selector:
    matchLabels:
      {{- include "leasenode.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "leasenode.labels" . | nindent 8 }}
      annotations:
        {{- merge (dict "kubectl.kubernetes.io/default-container" "leasenode") .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- if .Values.serviceAccountLogin.enabled }}
      serviceAccountName: {{ include "leasenode.name" . }}
      {{- end }}
      {{- include "leasenode.pod" . | nindent 6 }}
      # Resolve the members' names without the search domains, some of which need external DNS.
      dnsConfig:
        options:
          - {name: ndots, value: "3"}
      # No preStop hook is needed: on SIGTERM, a leader transfers leadership and exits in seconds.
      terminationGracePeriodSeconds: 30
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if eq .Values.antiAffinity "required" }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  {{- include "leasenode.selector" . | nindent 18 }}
          {{- else }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "leasenode.selector" . | nindent 20 }}
          {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "leasenode.selector" . | nindent 14 }}
      containers:
        - name: leasenode
          args:
            - serve
            - --id=$(POD_NAME)
            - --data-dir=/var/lib/leasenode
            # Advertise the pod's own Service.
            - --peer-addr=$(POD_NAME).{{ include "leasenode.domain" . }}:7101
            - --peer-listen=:7101
            - --api-addr=$(POD_NAME).{{ include "leasenode.domain" . }}:7201
            - --api-listen=:7201
            - --metrics-addr=:7301
            - --cluster={{ include "leasenode.members" . }}
            - --max-keys={{ int64 .Values.maxKeys }}
            - --log-format=json
            {{- if .Values.tls.enabled }}
            {{- range $flag, $dir := dict "tls" "server" "peer-tls" "peer" }}
            - --{{ $flag }}-cert=/etc/leasenode/{{ $dir }}/tls.crt
            - --{{ $flag }}-key=/etc/leasenode/{{ $dir }}/tls.key
            - --{{ $flag }}-ca=/etc/leasenode/{{ $dir }}/ca.crt
            {{- end }}
            - {{ ternary "--peer-tls-mode=allow" "--policy=/etc/leasenode/policy/policy.yaml" .Values.tls.migrating }}
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ . | quote }}
            {{- end }}
          {{- /* The client settings are for "kubectl exec". The node's flags override them. */}}
          {{- include "leasenode.container" (dict "root" . "identity" "admin") | nindent 10 }}
            {{- if .Values.allowUnauthenticated }}
            {{- /* Not a flag, which a pinned image.tag may not know. */}}
            - name: LEASENODE_ALLOW_UNAUTHENTICATED
              value: "true"
            {{- end }}
            {{- if not .Values.tls.enabled }}
            {{- $service := printf "%s.$(POD_NAMESPACE)" (include "leasenode.name" .) }}
            - name: LEASENODE_ALLOWED_HOSTS
              value: {{ include "leasenode.name" . }},{{ $service }},{{ $service }}.svc,{{ $service }}.svc.{{ .Values.clusterDomain }}
            {{- end }}
          ports:
            - name: peer
              containerPort: 7101
            - name: api
              containerPort: 7201
            - name: http
              containerPort: 7301
          # A node with a full disk waits for free space before it responds.
          startupProbe:
            httpGet:
              path: /livez
              port: http
              {{- if .Values.tls.enabled }}
              scheme: HTTPS
              {{- end }}
            periodSeconds: 2
            failureThreshold: 900
          # Liveness must not depend on peers: restarting the survivors cannot restore a quorum.
          livenessProbe:
            httpGet:
              path: /livez
              port: http
              {{- if .Values.tls.enabled }}
              scheme: HTTPS
              {{- end }}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          # Ready means a voter that is in contact with a leader, caught up and not out of disk space.
          # Three failures take 6 s, so an election does not remove all pods from the Service.
          readinessProbe:
            httpGet:
              path: /readyz?voter
              port: http
              {{- if .Values.tls.enabled }}
              scheme: HTTPS
              {{- end }}
            periodSeconds: 3
            timeoutSeconds: 2
            failureThreshold: 3
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - name: data
              mountPath: /var/lib/leasenode
            {{- if .Values.tls.enabled }}
            {{- range compact (list "server" "peer" "admin" "policy" (ternary "discovery" "" .Values.serviceAccountLogin.enabled)) }}
            - name: {{ . }}
              mountPath: /etc/leasenode/{{ . }}
              readOnly: true
            {{- end }}
            {{- end }}
        # Makes the node a voter if its volume is empty and the other nodes have a quorum.
        - name: join
          args:
            - kubernetes
            - join
            - $(POD_NAME)
          {{- include "leasenode.container" (dict "root" . "identity" "admin") | nindent 10 }}
          resources:
            {{- toYaml .Values.helperResources | nindent 12 }}
      {{- if .Values.tls.enabled }}
          volumeMounts:
            - name: admin
              mountPath: /etc/leasenode/admin
              readOnly: true
      volumes:
        {{- range list "server" "peer" "admin" }}
        - name: {{ . }}
          secret:
            secretName: {{ include "leasenode.name" $ }}-{{ . }}-tls
            defaultMode: 0440
        {{- end }}
        - name: policy
          configMap:
            name: {{ include "leasenode.name" . }}-policy
        {{- if .Values.serviceAccountLogin.enabled }}
        - name: discovery
          projected:
            sources:
              - serviceAccountToken:
                  path: token
              - configMap:
                  name: kube-root-ca.crt
        {{- end }}
      {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
        labels:
          {{- include "leasenode.selector" . | nindent 10 }}
      spec:
        accessModes:
          - ReadWriteOnce
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
