//! The commands and flags of kubectl 1.34 that `stoa` lacks.

/// Flags that all or many of kubectl's commands have.
pub(super) const COMMON_FLAGS: &str = "
    --allow-missing-template-keys --as-uid --cache-dir --certificate-authority --chunk-size
    --client-certificate --client-key --cluster --disable-compression --field-manager
    --insecure-skip-tls-verify --kuberc --log-flush-frequency --match-server-version --password
    --profile --profile-output --show-managed-fields --template --tls-server-name --token --user
    --username --v --vmodule --warnings-as-errors -v";

/// Each command of kubectl, followed by its subcommands and other flags that `stoa` lacks. If it lacks
/// the whole command, they are not listed.
const COMMANDS: &str = "
alpha;
annotate --all-namespaces --field-selector --filename --kustomize --list --local --output
    --recursive --resource-version -A -R -f -k -o;
api-resources --cached --categories --no-headers --sort-by;
api-versions;
apply edit-last-applied set-last-applied view-last-applied --all --cascade --force --grace-period
    --kustomize --openapi-patch --overwrite --prune --prune-allowlist --selector --subresource -k
    -l;
attach --quiet --tty -q -t;
auth reconcile --no-headers --output -o;
autoscale;
certificate;
cluster-info dump;
completion;
config delete-cluster delete-context delete-user get-clusters get-users rename-context set
    set-cluster set-credentials unset --context --flatten --merge --no-headers;
cordon --dry-run --selector -l;
cp --no-preserve --retries;
create cj clusterrole clusterrolebinding cronjob ing ingress pc pdb poddisruptionbudget
    priorityclass quota resourcequota role rolebinding sa service serviceaccount svc token
    --append-hash --edit --from-file --kustomize --raw --save-config --selector --validate
    --windows-line-endings -k -l;
debug;
delete --all-namespaces --field-selector --interactive --kustomize --now --output --raw -A -i -k -o;
describe --all-namespaces --filename --kustomize --recursive --show-events -A -R -f -k;
diff --concurrency --kustomize --prune --prune-allowlist --selector -k -l;
drain --disable-eviction --dry-run --grace-period --pod-selector --selector
    --skip-wait-for-delete-timeout -l;
edit --filename --kustomize --output --output-patch --recursive --save-config --validate
    --windows-line-endings -R -f -k -o;
events --no-headers --output -o;
exec --filename --quiet -f -q;
explain --output -o;
expose --external-ip --filename --kustomize --load-balancer-ip --override-type --overrides
    --recursive --save-config --session-affinity -R -f -k;
get --kustomize --output-watch-events --server-print --show-kind --subresource --watch-only -k;
kustomize;
label --all-namespaces --field-selector --filename --kustomize --list --local --output --recursive
    --resource-version -A -R -f -k -o;
logs --ignore-errors --insecure-skip-tls-verify-backend --limit-bytes;
options;
patch --dry-run --filename --kustomize --local --recursive -R -f -k;
plugin;
port-forward;
proxy --accept-hosts --accept-paths --address --api-prefix --append-server-path --disable-filter
    --keepalive --reject-methods --reject-paths --unix-socket --www --www-prefix -P -u -w;
replace --cascade --force --grace-period --kustomize --output --raw --save-config --subresource
    --timeout --wait -k -o;
rollout --kustomize --output -k -o;
run --annotations --attach --cascade --expose --filename --force --grace-period --image-pull-policy
    --kustomize --labels --leave-stdin-open --override-type --overrides --pod-running-timeout
    --quiet --recursive --save-config --timeout --wait -R -f -k -q;
scale --kustomize --output -k -o;
set sa selector serviceaccount subject --env --filename --from --keys --kustomize --list --local
    --overwrite --prefix --recursive --resolve -R -e -f -k;
taint --validate;
top --containers --field-selector --no-headers --selector --show-capacity --show-swap --sum
    --use-protocol-buffers -l;
uncordon --dry-run --selector -l;
version;
wait --all-namespaces --field-selector --local --output -A -o;";

/// Returns the missing subcommands and flags of a command, or `None` if kubectl has no such command.
pub(super) fn of_command(name: &str) -> Option<&'static str> {
    let mut rows = COMMANDS.split_terminator(';');
    rows.find(|row| row.split_whitespace().next() == Some(name))
}
