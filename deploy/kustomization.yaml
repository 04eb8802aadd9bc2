# Deploys three coordinators and three workers on Kubernetes. docs/operate/kubernetes.md explains the steps, and
# deploy/tests/test_kubernetes.py runs the commands of this comment. Set your registry below, and work in the repository's root.
#
# 1. Create the certificate authority and the namespace, and apply the manifests. The second certificate is for the workers' metrics.
#
#   matrixai certs ca
#   matrixai certs node $(printf '0%.0s' $(seq 64)) --host matrixai-worker
#   kubectl create namespace matrixai
#   kubectl label namespace matrixai pod-security.kubernetes.io/enforce=restricted
#   kubectl config set-context --current --namespace matrixai
#   kubectl create secret generic matrixai-authority --from-file certs/ca.pem --from-file certs/ca.key
#   kubectl create secret generic matrixai-worker --from-file cert.pem=certs/node-00000000.pem --from-file key.pem=certs/node-00000000.key
#   kubectl create configmap matrixai-ca --from-file certs/ca.pem
#   kubectl apply -k deploy
#
# 2. Bootstrap the cluster. The administrator's private key, account.key, stays on your computer.
#
#   kubectl rollout status statefulset/coordinator
#   for n in 0 1 2; do kubectl exec coordinator-$n -c coordinator -- /tools/cat /data/coordinator/founding.key; done |
#       kubectl exec -i coordinator-0 -c coordinator -- matrixai cluster init --test --bootstrap-key - --admin $(matrixai account key)
#
# 3. In a second terminal, forward a coordinator's ports to your computer, and leave the command running.
#
#   kubectl port-forward coordinator-0 7600 7680
#
# 4. Create an owner for each worker, because a training job needs machines of different owners. The workers then start.
#
#   export MATRIXAI_CLUSTER=localhost:7600 MATRIXAI_TLS_CA=$PWD/certs/ca.pem
#   mkdir owners
#   for n in 0 1 2; do matrixai account new --key owners/worker-$n.key; done
#   kubectl create secret generic matrixai-owners --from-file owners
#   kubectl rollout status statefulset/worker
#
# 5. Offer the workers for rent, and run a job on them.
#
#   for key in owners/*.key; do
#       machine=$(matrixai machine list --output json --key $key | sed 's/.*"machine":"\([0-9a-f]*\)".*/\1/')
#       matrixai offer make $machine --price 0.1 --valid 30d --yes --key $key
#   done
#   matrixai faucet 100
#   matrixai job submit deploy/examples/digits.toml --yes --wait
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
    newTag: 0.2.0
