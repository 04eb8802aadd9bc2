# Workers that run benchmarks and training jobs. A machine's key, and with it its benchmark record, is in its data directory, so each has a persistent volume.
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
  # Each replica needs its owner's key in the Secret matrixai-owners, under the name POD.key.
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
      # Tasks get a grace period of up to five minutes.
      terminationGracePeriodSeconds: 360
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        # Otherwise every start would make the keys group-readable, and the worker would refuse them.
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      initContainers:
        # The files of a Secret are group-readable, which is not allowed for a key file. Only this container can read the other owners' keys.
        - name: owner
          image: docker.io/library/busybox:1.36.1-musl
          command: [sh, -ec, "cp -f /bin/busybox /tools/; umask 077; cat /owners/$(POD).key > /tmp/owner.key"]
          env:
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
          securityContext: &confined
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: tools, mountPath: /tools}
            - {name: owners, mountPath: /owners}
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
          # A worker is ready once the cluster has enrolled its machine, which can then be offered for rent.
          readinessProbe:
            exec: {command: [/tools/busybox, grep, -q, '"enrolled":true', /data/worker/format.json]}
          # Reserve as many cores as --cpu-limit allows, because buyers pay for the benchmarked speed.
          resources:
            requests: {cpu: "2", memory: 4Gi}
            limits: {memory: 4Gi}
          securityContext: *confined
          volumeMounts:
            - {name: tools, mountPath: /tools, readOnly: true}
            - {name: secret, mountPath: /secret}
            - {name: public, mountPath: /public}
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: tools, emptyDir: {}}
        - {name: tmp, emptyDir: {}}
        - {name: public, configMap: {name: matrixai-ca}}
        - {name: secret, secret: {secretName: matrixai-worker}}
        - {name: owners, secret: {secretName: matrixai-owners}}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 30Gi}
