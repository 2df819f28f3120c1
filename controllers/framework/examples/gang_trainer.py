"""Runs a gang for each ConfigMap with the label `training`. A preempted gang saves checkpoints, and resumes from them.

    stoa create configmap mnist --from-literal=ranks=2 --from-literal=steps=300 --from-literal=checkpoints=/var/tmp
    stoa label configmap/mnist training=yes

A checkpoint is on the disk of its rank's host, so each rank returns to the agent of its last run.
"""
from stoa_framework import Driver, Object, Round, Scheduler

# Stands for a training program. SIGTERM announces a preemption, and the grace period is the time to save.
RANK = """
step=0
if [ -e "$CHECKPOINT" ]; then read step < "$CHECKPOINT"; fi
echo "starts after step $step"
trap 'echo $step > "$CHECKPOINT.new" && mv "$CHECKPOINT.new" "$CHECKPOINT"; exit' TERM
while [ $step -lt $STEPS ]; do
    sleep 0.2
    step=$((step + 1))
    echo "step $step"
done
rm -f "$CHECKPOINT"
"""


def gang(training: Object) -> Object:
    settings = training.manifest["data"]
    members = []
    for rank in range(int(settings["ranks"])):
        # With the uid, a new training of the same name starts from the beginning.
        checkpoint = f"{settings['checkpoints']}/{training.metadata['uid']}-{rank}"
        spec = {
            "command": ["sh", "-c", RANK],
            "env": {"STEPS": settings["steps"], "CHECKPOINT": checkpoint},
            "resources": {"cpus": "1", "mem": "64Mi"},
            "restartPolicy": "OnFailure",
            "killPolicy": {"gracePeriod": "30s"},
        }
        members.append({"name": str(rank), "spec": spec})
    return Object.new("TaskGroup", training.name, {"tasks": members}, labels={"training": training.metadata["uid"]})


class GangTrainer(Scheduler):
    def __init__(self) -> None:
        self.invalid_versions: set[str] = set()

    def schedule(self, round: Round) -> None:
        configs = round.objects("configmaps").values()
        trainings = {config.metadata["uid"]: config for config in configs if "training" in config.labels}
        for training in trainings.values():
            try:
                round.create(gang(training))
            except (KeyError, ValueError) as error:
                # One user's mistake must not end the scheduler.
                if training.metadata["resourceVersion"] not in self.invalid_versions:
                    self.invalid_versions.add(training.metadata["resourceVersion"])
                    self.on_warning(f"the ConfigMap {training.name} needs ranks, steps and checkpoints: {error!r}")
        for group in round.groups.values():
            if "training" in group.labels and group.labels["training"] not in trainings:
                round.delete(group)

        for unit in round.pending:
            last_agents = {task.name: task.status.get("agent", "") for task in unit.tasks}
            if all(last_agents.values()):
                round.choose(unit, last_agents)
            else:
                unit.best_fit(round.offers)


if __name__ == "__main__":
    Driver("mine").watch("v1", "configmaps").run(GangTrainer())
