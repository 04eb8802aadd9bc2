# Workers that drill and train. A machine is its data folder, with its key and its measurements, so each keeps a disk.
apiVersion: v1
kind: Service
metadata:
  name: workers
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: matrixai-worker}
  ports:
    - {name: metrics, port: 7690}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: worker
spec:
  serviceName: workers
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: matrixai-worker}
  template:
    metadata:
      labels: {app.kubernetes.io/name: matrixai-worker}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      # Tasks get up to five minutes of notice.
      terminationGracePeriodSeconds: 360
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise each start opens the keys to the group, and the worker refuses them.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        # The files of a secret are the group's to read, which a key file must not be.
        - name: owner
          image: docker.io/library/busybox:1.36.1-musl
          command: [sh, -ec, "umask 077; cat /secret/owner.key > /tmp/owner.key"]
          securityContext: &confined
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: secret, mountPath: /secret}
            - {name: tmp, mountPath: /tmp}
      containers:
        - name: worker
          image: localhost/matrixai:latest
          args: [worker, --data, /data/worker, --owner, /tmp/owner.key, --cpu-limit, "2", --metrics, "0.0.0.0:7690",
                 --join, "coordinator-0.coordinators:7600,coordinator-1.coordinators:7600,coordinator-2.coordinators:7600"]
          env:
            - {name: MATRIXAI_TLS_CA, value: /public/ca.pem}
            - {name: MATRIXAI__TELEMETRY__METRICS_CERT, value: /secret/cert.pem}
            - {name: MATRIXAI__TELEMETRY__METRICS_KEY, value: /secret/key.pem}
          ports:
            - {name: metrics, containerPort: 7690}
          # As many cores as --cpu-limit, and all of them its own: its measured speed is what it sells.
          resources:
            requests: {cpu: "2", memory: 4Gi}
            limits: {memory: 4Gi}
          securityContext: *confined
          volumeMounts:
            - {name: secret, mountPath: /secret}
            - {name: public, mountPath: /public}
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tmp, emptyDir: {}}
        - {name: public, configMap: {name: matrixai-ca}}
        - {name: secret, secret: {secretName: matrixai-worker}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 30Gi}
