# The coordinators, each with a stable name and its own persistent volume. deploy/kustomization.yaml has the setup steps.
apiVersion: v1
kind: Service
metadata:
  name: coordinators
spec:
  clusterIP: None
  # The coordinators must be able to resolve each other before they become ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: matrixai-coordinator}
  ports:
    - {name: grpc, port: 7600}
    - {name: web, port: 7680}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: coordinators
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: matrixai-coordinator}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: coordinator
spec:
  serviceName: coordinators
  # Additional replicas do not join automatically. Add them with `matrixai cluster add`.
  replicas: 3
  podManagementPolicy: Parallel
  # This gives a restarted coordinator time to catch up before a rolling update stops the next one. The others may not reach it during
  # the first 30 s, for which cluster DNS usually caches its old address.
  minReadySeconds: 60
  selector:
    matchLabels: {app.kubernetes.io/name: matrixai-coordinator}
  template:
    metadata:
      labels: {app.kubernetes.io/name: matrixai-coordinator}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise every start would make the keys group-readable, and the coordinator would refuse them.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: matrixai-coordinator}
      initContainers:
        - name: tools
          image: docker.io/library/busybox:1.36.1-musl
          command: [sh, -ec, "cp -f /bin/busybox /tools/; /tools/busybox --install -s /tools"]
          securityContext: &confined
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tools, mountPath: /tools}
        # Issues a one-year certificate whenever the pod starts. Only this container can read the CA's key.
        - name: certify
          image: localhost/matrixai:latest
          command: [/tools/busybox, sh, /setup/setup.sh, certify, /authority, /data, $(POD).coordinators]
          env:
            - &pod {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          securityContext: *confined
          volumeMounts:
            - {name: tools, mountPath: /tools, readOnly: true}
            - {name: setup, mountPath: /setup}
            - {name: authority, mountPath: /authority}
            - {name: data, mountPath: /data}
      containers:
        - name: coordinator
          image: localhost/matrixai:latest
          args: [coordinator, --data, /data/coordinator, --grpc, "0.0.0.0:7600", --web, "0.0.0.0:7680",
                 --tls-cert, /data/tls/cert.pem, --tls-key, /data/tls/key.pem]
          env:
            - *pod
            - {name: MATRIXAI__ADVERTISE, value: $(POD).coordinators}
            - {name: MATRIXAI_TLS_CA, value: /public/ca.pem}
            # For `kubectl exec`.
            - name: MATRIXAI_CLUSTER
              value: coordinator-0.coordinators:7600,coordinator-1.coordinators:7600,coordinator-2.coordinators:7600
          ports:
            - {name: grpc, containerPort: 7600}
            - {name: web, containerPort: 7680}
          # There is no liveness probe, because replaying a long log can take arbitrarily long, and a coordinator exits by itself after a fatal error.
          readinessProbe:
            httpGet: {scheme: HTTPS, port: web, path: /api/status}
          resources:
            requests: {cpu: "1", memory: 1Gi}
          securityContext: *confined
          volumeMounts:
            - {name: tools, mountPath: /tools, readOnly: true}
            - {name: public, mountPath: /public}
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tools, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        - {name: setup, configMap: {name: matrixai-setup}}
        - {name: public, configMap: {name: matrixai-ca}}
        - {name: authority, secret: {secretName: matrixai-authority}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 50Gi}
