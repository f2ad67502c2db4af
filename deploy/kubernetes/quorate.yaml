# Runs three standalone nodes with data folders, for Redis clients. It has not run on a real Kubernetes cluster.
#   sh deploy/secrets.sh && kubectl create secret generic quorate --from-file=deploy/secrets && kubectl apply -f deploy/kubernetes/quorate.yaml
# Set `image` to the name under which you have pushed the image of deploy/Containerfile.
# Redis clients use the service `quorate`, port 6379. The page: kubectl port-forward quorate-0 7380, then http://localhost:7380
# The page and /metrics need the password in deploy/secrets/page. Give it to Prometheus as `basic_auth`, with any user name.
apiVersion: v1
kind: Service
metadata:
  name: quorate-nodes
  labels: { app: quorate }
spec:
  # The host of the URL. It lists pods before they are ready, because a pod gets ready only after it has found the others.
  clusterIP: None
  publishNotReadyAddresses: true
  selector: { app: quorate }
  ports:
    - { name: cluster, port: 7370, protocol: UDP }
---
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels: { app: quorate }
spec:
  selector: { app: quorate }
  ports:
    - { name: redis, port: 6379, targetPort: redis }
    - { name: http, port: 7380, targetPort: http }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
spec:
  # Two of three votes are a majority.
  maxUnavailable: 1
  selector:
    matchLabels: { app: quorate }
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: quorate
data:
  node.toml: |
    [cluster]
    # Clusters with data folders never merge. With the number of replicas here, a late DNS answer at the first start cannot make two.
    bootstrap_expect = 3

    [node]
    data_dir = "/data"

    [resp]
    listen = "0.0.0.0:6379"
    password_file = "/run/secrets/quorate/redis"

    [http]
    listen = "0.0.0.0:7380"
    password_file = "/run/secrets/quorate/page"
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels: { app: quorate }
spec:
  serviceName: quorate-nodes
  replicas: 3
  # The first three wait for each other.
  podManagementPolicy: Parallel
  selector:
    matchLabels: { app: quorate }
  template:
    metadata:
      labels: { app: quorate }
      annotations: { prometheus.io/scrape: "true", prometheus.io/port: "7380" }
    spec:
      # To hand over and leave takes about 5 s.
      terminationGracePeriodSeconds: 30
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # By default, each mount lets the group write to all folders of the volume, which quorate refuses.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - { maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway, labelSelector: { matchLabels: { app: quorate } } }
        - { maxSkew: 1, topologyKey: topology.kubernetes.io/zone, whenUnsatisfiable: ScheduleAnyway, labelSelector: { matchLabels: { app: quorate } } }
      containers:
        - name: quorate
          image: quorate
          args: [serve, --config, /etc/quorate/node.toml, --name, $(POD), --host, $(MACHINE)]
          env:
            - { name: POD, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: MACHINE, valueFrom: { fieldRef: { fieldPath: spec.nodeName } } }
            - { name: SECRET, valueFrom: { secretKeyRef: { name: quorate, key: cluster } } }
            - { name: QUORATE_URL, value: "quorate://$(SECRET)@quorate-nodes/game" }
          ports:
            - { name: cluster, containerPort: 7370, protocol: UDP }
            - { name: redis, containerPort: 6379 }
            - { name: http, containerPort: 7380 }
          livenessProbe: { httpGet: { path: /healthz, port: http }, periodSeconds: 10, failureThreshold: 6 }
          readinessProbe: { httpGet: { path: /readyz, port: http }, periodSeconds: 2 }
          resources:
            requests: { cpu: 100m, memory: 128Mi }
            limits: { memory: 1Gi }
          securityContext: { allowPrivilegeEscalation: false, readOnlyRootFilesystem: true, capabilities: { drop: [ALL] } }
          volumeMounts:
            - { name: settings, mountPath: /etc/quorate, readOnly: true }
            - { name: secrets, mountPath: /run/secrets/quorate, readOnly: true }
            - { name: data, mountPath: /data }
            - { name: tmp, mountPath: /tmp }
      volumes:
        - { name: settings, configMap: { name: quorate } }
        - { name: secrets, secret: { secretName: quorate, defaultMode: 0440 } }
        - { name: tmp, emptyDir: { medium: Memory, sizeLimit: 16Mi } }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 10Gi } }
