# Deploys three coordinators and some workers on Kubernetes. Set your registry below, and then run:
#
#   matrixai certs ca
#   matrixai certs node $(printf '0%.0s' $(seq 64)) --host matrixai-worker    # for the workers' metrics
#   kubectl create namespace matrixai && kubectl config set-context --current --namespace matrixai
#   kubectl create secret generic matrixai-authority --from-file certs/ca.pem --from-file certs/ca.key
#   kubectl create configmap matrixai-ca --from-file certs/ca.pem
#   kubectl apply -k deploy
#
# Bootstrap the cluster once its coordinators are running. The administrator's private key stays on your computer:
#
#   for n in 0 1 2; do kubectl exec coordinator-$n -- /tools/cat /data/coordinator/founding.key; done |
#       kubectl exec -i coordinator-0 -- matrixai cluster init --test --founding-key - --admin $(matrixai account key)
#
# The workers start once their owner's account exists:
#
#   kubectl exec coordinator-0 -- matrixai account new --key /tmp/owner.key
#   (umask 077; kubectl exec coordinator-0 -- /tools/sh -c '/tools/cat /tmp/owner.key && /tools/rm /tmp/owner.key' > owner.key)
#   kubectl create secret generic matrixai-worker --from-file owner.key \
#       --from-file cert.pem=certs/node-00000000.pem --from-file key.pem=certs/node-00000000.key
#
# Prometheus scrapes the ports `web` and `metrics` over https with ca.pem, under the server names localhost and matrixai-worker.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: matrixai
resources:
  - kubernetes/coordinators.yaml
  - kubernetes/workers.yaml
configMapGenerator:
  - name: matrixai-setup
    files: [setup.sh]
images:
  - name: localhost/matrixai
    newName: registry.example/matrixai
    newTag: 0.1.0
