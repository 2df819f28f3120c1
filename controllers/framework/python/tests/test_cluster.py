"""Schedulers on `TestCluster`, which runs the program in `$STOA`."""
import sys
import unittest
from pathlib import Path

from stoa_framework import ApiError, Maintenance, Object, Round, Scheduler, TaskUnit
from stoa_framework.testing import TestCluster

sys.path.append(str(Path(__file__).parents[2] / "examples"))
from gang_trainer import GangTrainer
from locality import Locality


class BestFit(Scheduler):
    def __init__(self) -> None:
        self.refusals: list[tuple[str, str]] = []

    def schedule(self, round: Round) -> None:
        for unit in round.pending:
            unit.best_fit(round.offers)

    def on_refusal(self, name, refusal) -> None:
        self.refusals.append((name, refusal.cause))


class Scripted(BestFit):
    """Calls `action` in each round."""

    def __init__(self, action) -> None:
        super().__init__()
        self.action = action

    def schedule(self, round: Round) -> None:
        self.action(round)


def spec(cpus: float = 1, **fields: object) -> dict:
    return {"command": ["true"], "resources": {"cpus": str(cpus)}} | fields


def task(name: str, cpus: float = 1, framework: str = "mine", labels: dict | None = None, **fields: object) -> Object:
    return Object.new("Task", name, spec(cpus, framework=framework, **fields), labels)


def config(name: str, **data: str) -> dict:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "labels": {"training": "y"}}, "data": data}


class ClusterTest(unittest.TestCase):
    def cluster(self, agents: int, cpus: int = 2, **pool: object) -> TestCluster:
        """The external framework `mine` and the built-in `stock` share a pool."""
        cluster = TestCluster()
        self.addCleanup(cluster.close)
        for n in range(1, agents + 1):
            cluster.agent(f"a{n}", {"cpus": cpus})
        cluster.apply(Object.new("ResourcePool", "mine", pool))
        cluster.framework("mine")
        cluster.framework("stock", {"pool": "mine", "scheduler": "Builtin"})
        return cluster

    def offers(self, cluster: TestCluster, framework: str) -> list[Object]:
        return [offer for offer in cluster.objects("offers").values() if offer.spec["framework"] == framework]


class Choices(ClusterTest):
    def test_the_released_example_reaches_its_data_beside_a_holder_of_all_offers(self):
        cluster = self.cluster(agents=5)
        cluster.start("mine", Locality())
        cluster.framework("holder", {"offerTimeout": "1h"})
        cluster.advance(10)
        self.assertEqual((len(self.offers(cluster, "holder")), self.offers(cluster, "mine")), (5, []))

        data = {f"t{n}": f"a{n * n % 5 + 1}" for n in range(30)}
        cluster.apply(*(task(name, labels={"data": agent}, expectedDuration="3s") for name, agent in data.items()))
        cluster.run_until(lambda: all(it.state == "Finished" for it in cluster.tasks.values()))
        self.assertEqual({name: it.spec["agent"] for name, it in cluster.tasks.items()}, data)

    def test_a_task_that_wants_one_agent_gets_it_at_its_turn_in_a_full_cluster(self):
        def schedule(round):
            for unit in round.pending:
                unit.best_fit(round.offers, lambda task, offer: 0 if offer.agent == "a5" else None)

        cluster = self.cluster(agents=12, cpus=1)
        cluster.framework("busy", {"scheduler": "Builtin"})
        cluster.start("mine", Scripted(schedule))
        cluster.apply(*(task(f"b{n}", 1, "busy", expectedDuration=f"{20 + n % 12}s") for n in range(60)))
        cluster.advance(3)
        cluster.apply(*(task(f"t{n}", expectedDuration="5s") for n in range(3)))
        cluster.advance(50)
        mine = [cluster.tasks[f"t{n}"] for n in range(3)]
        self.assertEqual([(it.state, it.spec.get("agent")) for it in mine], [("Finished", "a5")] * 3)
        self.assertEqual(len(cluster.running), 12)

    def test_tasks_start_in_the_order_of_the_pool(self):
        cluster = self.cluster(agents=1, policy="Priority")
        cluster.apply(task("routine", 2), task("urgent", 2, priority=10))
        cluster.start("mine", BestFit())
        cluster.advance(5)
        self.assertEqual(cluster.running, {"urgent": "a1"})
        cluster.exit("urgent", 3)
        cluster.advance(1)
        self.assertEqual((cluster.running, cluster.tasks["urgent"].state), ({"routine": "a1"}, "Failed"))

    def test_launches_stop_at_the_limits_of_the_pool(self):
        for pool in [{"maxRunning": 2}, {"quota": {"limits": {"cpus": 2}}}]:
            cluster = self.cluster(agents=3, **pool)
            scheduler = BestFit()
            cluster.start("mine", scheduler)
            cluster.apply(*(task(f"t{n}") for n in range(5)))
            cluster.advance(10)
            self.assertEqual((sorted(cluster.running), scheduler.refusals), (["t0", "t1"], []))
            cluster.exit("t0")
            cluster.advance(1)
            self.assertEqual(sorted(cluster.running), ["t1", "t2"])

    def test_a_launch_that_waits_is_reported_and_goes_elsewhere(self):
        cluster = self.cluster(agents=2)
        port = [{"name": "http", "containerPort": 31001, "hostPort": 31001}]
        cluster.apply(task("one", ports=port), task("two", ports=port))
        scheduler = Scripted(lambda round: [it.best_fit(round.offers, lambda _, at: at.agent == "a1") for it in round.pending])
        cluster.start("mine", scheduler)
        cluster.advance(5)
        self.assertEqual(cluster.running, {"one": "a1", "two": "a2"})

    def test_a_chosen_agent_is_awaited_until_the_choice_is_withdrawn(self):
        cluster = self.cluster(agents=1)
        cluster.apply(task("busy", 2, "stock"), task("t"))
        cluster.agent("a2")
        seen = []
        scheduler = Scripted(lambda round: [round.choose(unit, "a1") for unit in round.pending])
        cluster.start("mine", scheduler)
        cluster.advance(1)
        scheduler.action = lambda round: seen.extend(unit.choice() for unit in round.pending)
        cluster.advance(20)
        self.assertEqual((set(seen), cluster.running), ({"a1"}, {"busy": "a1"}))

        scheduler.action = lambda round: [round.withdraw(unit) for unit in round.pending]
        cluster.advance(1)
        cluster.exit("busy")
        cluster.advance(5)
        self.assertEqual(cluster.running, {})

    def test_a_choice_preempts_the_task_with_the_lowest_cost(self):
        for cheap, dear in ["xy", "yx"]:
            cluster = self.cluster(agents=1, policy="Priority", preemption="LowerPriority")

            def schedule(round, dear=dear):
                round.set_preemption_cost(dear, 10)
                for unit in round.pending:
                    round.choose(unit, "a1")

            cluster.start("mine", Scripted(schedule))
            cluster.apply(task("x"), task("y"))
            cluster.advance(2)
            cluster.apply(task("urgent", priority=10))
            cluster.run_until(lambda cluster=cluster: "urgent" in cluster.running)
            self.assertEqual((cluster.tasks[cheap].state, cluster.tasks[dear].state), ("Killed", "Running"))

    def test_a_scheduler_sees_load_ports_and_maintenance(self):
        cluster = self.cluster(agents=0)
        cluster.agent("a1", spec={"maintenance": [{"from": "2026-01-02T00:00:00Z"}]})
        cluster.apply(task("web", 1, "stock", ports=[{"name": "http", "containerPort": 31005, "hostPort": 31005}]))
        cluster.apply(task("t"))
        offers = []
        cluster.start("mine", Scripted(lambda round: offers.extend(round.offers)))
        started = cluster.now
        cluster.advance(10)
        self.assertEqual((offers[-1].load, offers[-1].free["cpus"]), (0.25, 3))
        self.assertEqual(offers[-1].ports, [range(31000, 31005), range(31006, 32000)])
        self.assertEqual(offers[-1].maintenance, Maintenance(started + 86_400, None))

    def test_a_new_task_gets_offers_although_none_were_requested(self):
        cluster = self.cluster(agents=1)
        scheduler = Scripted(lambda round: None)
        cluster.start("mine", scheduler)
        cluster.advance(10)
        scheduler.action = lambda round: "t" in round.tasks or TaskUnit.new("t", spec()).best_fit(round.offers)
        cluster.advance(10)
        self.assertEqual((cluster.running, self.offers(cluster, "mine")), ({"t": "a1"}, []))

    def test_a_scheduler_that_makes_a_task_for_each_offer_need_not_request_any(self):
        def schedule(round):
            for offer in round.offers:
                offer.accept(TaskUnit.new(f"t{len(round.tasks)}", spec(2, expectedDuration="1m")))

        cluster = self.cluster(agents=1, cpus=2)
        cluster.apply(task("busy", 2, "stock", expectedDuration="1m"))
        cluster.start("mine", Scripted(schedule))
        cluster.run_until(lambda: "t2" in cluster.running, timeout=200)


class Reservations(ClusterTest):
    def test_a_restarting_task_keeps_the_reservation_of_its_launch(self):
        def schedule(round):
            if "db" not in round.tasks:
                unit = TaskUnit.new("db", spec(2, restartPolicy="Always"))
                unit.create(Object.new("Reservation", "db", {"resources": {"cpus": 2}}))
                unit.create(Object.new("Volume", "data", {"size": "1Gi"}))
                unit.best_fit(round.offers)
            for unit in round.pending:
                unit.best_fit(round.offers)

        cluster = self.cluster(agents=1)
        scheduler = Scripted(schedule)
        cluster.start("mine", scheduler)
        cluster.run_until(lambda: "db" in cluster.running)
        self.assertEqual(cluster.objects("volumes")["data"].status["phase"], "Ready")
        cluster.apply(task("backup"))
        cluster.exit("db", 1)
        cluster.advance(30)
        self.assertEqual((cluster.running, scheduler.refusals), ({"db": "a1"}, []))

        cluster.delete(cluster.objects("volumes")["data"])
        self.assertEqual(cluster.objects("volumes"), {})

    def test_replicas_that_create_their_storage_spread_beside_a_holder(self):
        def schedule(round):
            for unit in round.pending:
                unit.create(Object.new("Reservation", unit.name, {"resources": {"cpus": 1}}))
                unit.create(Object.new("Volume", unit.name, {"size": "1Gi"}))
                unit.best_fit(round.offers)

        def mounting(name):
            return {"volumes": [{"name": "data", "persistent": {"name": name}}]}

        for fields in [lambda name: {}, mounting, lambda name: {"reservationAffinity": {"only": name}}]:
            cluster = self.cluster(agents=3, cpus=4)
            scheduler = Scripted(schedule)
            cluster.start("mine", scheduler)
            cluster.advance(3)
            cluster.framework("holder", {"offerTimeout": "1h"})
            cluster.advance(1)
            cluster.apply(*(task(f"db{n}", **fields(f"db{n}")) for n in range(3)))
            cluster.run_until(lambda: len(cluster.running) == 3, timeout=15)
            self.assertEqual((sorted(cluster.running.values()), scheduler.refusals), (["a1", "a2", "a3"], []))

    def test_a_gang_that_creates_an_object_spreads_beside_a_holder(self):
        def schedule(round):
            for unit in round.pending:
                unit.create(Object.new("Volume", "data", {"size": "1Gi"}))
                unit.best_fit(round.offers)

        cluster = self.cluster(agents=3, cpus=4)
        cluster.start("mine", Scripted(schedule))
        cluster.advance(3)
        cluster.framework("holder", {"offerTimeout": "1h"})
        cluster.advance(1)
        members = [{"name": str(n), "spec": spec()} for n in range(3)]
        cluster.apply(Object.new("TaskGroup", "g", {"framework": "mine", "placement": "Spread", "tasks": members}))
        cluster.run_until(lambda: len(cluster.running) == 3, timeout=15)
        self.assertEqual(sorted(cluster.running.values()), ["a1", "a2", "a3"])

    def test_tasks_keep_to_their_reservation_affinity(self):
        cluster = self.cluster(agents=2)
        reservation = {"pool": "mine", "resources": {"cpus": 1}, "agentSelector": {"matchAttributes": {"agent": "a2"}}}
        cluster.apply(Object.new("Reservation", "r", reservation))
        cluster.advance(2)
        outside = [task(f"out{n}", reservationAffinity={"except": ["*"]}) for n in range(4)]
        inside = [task(f"in{n}", reservationAffinity={"only": "r"}) for n in range(2)]
        cluster.apply(*outside, *inside)
        scheduler = BestFit()
        cluster.start("mine", scheduler)
        cluster.advance(10)
        used = {name: cluster.tasks[name].spec.get("reservation") for name in cluster.running}
        self.assertEqual(used, {"out0": None, "out1": None, "out2": None, "in0": "default/r"})
        self.assertEqual(scheduler.refusals, [])


class Trainer(ClusterTest):
    def test_an_agent_that_a_score_excludes_loses_a_task_at_most_once(self):
        def schedule(round):
            for unit in round.pending:
                unit.best_fit(round.offers, lambda task, offer: 0 if offer.agent == wanted else None)

        cluster = self.cluster(agents=2, cpus=1, policy="Priority", preemption="LowerPriority")
        cluster.apply(task("low", 1, "stock", priority=1, restartPolicy="OnFailure"), task("middle", 1, "stock", priority=5))
        cluster.run_until(lambda: len(cluster.running) == 2)
        wanted = cluster.running["middle"]
        cluster.start("mine", Scripted(schedule))
        cluster.apply(task("high", 1, priority=9))
        evicted = []
        for _ in range(120):
            cluster.advance(1)
            for name in [name for name in cluster.tasks if cluster.tasks[name].state == "Killing"]:
                evicted.append(name)
                cluster.exit(name)
        self.assertEqual((evicted, cluster.running.get("high")), (["low", "middle"], wanted))

    def test_a_preempted_gang_has_time_to_save_and_returns_to_its_checkpoints(self):
        cluster = self.cluster(agents=3, cpus=1, policy="Priority", preemption="LowerPriority")
        cluster.start("mine", GangTrainer(), watch=[("v1", "configmaps")])
        cluster.apply(task("first", 1, "stock", priority=10), config("net", ranks="2", steps="9", checkpoints="/c"))
        cluster.run_until(lambda: len(cluster.running) == 3)
        ranks = {name: cluster.running[name] for name in ["net-0", "net-1"]}

        cluster.apply(task("urgent", 1, "stock", priority=10))
        cluster.advance(20)
        self.assertEqual([cluster.tasks[name].state for name in ranks], ["Killing", "Killing"])
        for name in ranks:
            cluster.exit(name)
        cluster.exit("first")
        cluster.advance(60)
        self.assertEqual(list(cluster.running), ["urgent"])

        cluster.exit("urgent")
        cluster.run_until(lambda: cluster.running == ranks, timeout=60)
        for name in ranks:
            cluster.exit(name)
        cluster.run_until(lambda: cluster.objects("taskgroups")["net"].status["phase"] == "Finished", timeout=5)
        cluster.delete(cluster.objects("configmaps")["net"])
        cluster.run_until(lambda: not ranks.keys() & cluster.tasks.keys(), timeout=5)

    def test_a_preempted_gang_resumes_although_others_wait_for_its_agents(self):
        cluster = self.cluster(agents=6, cpus=1, policy="Priority", preemption="LowerPriority")
        cluster.start("mine", GangTrainer(), watch=[("v1", "configmaps")])
        cluster.apply(config("net", ranks="2", steps="9", checkpoints="/c"))
        cluster.run_until(lambda: len(cluster.running) == 2)
        ranks = dict(cluster.running)
        cluster.apply(*(task(f"busy{n}", 1, "stock", priority=10) for n in range(4)))
        cluster.run_until(lambda: len(cluster.running) == 6)

        cluster.apply(task("urgent", 1, "stock", priority=10))
        cluster.advance(20)
        for name in ranks:
            cluster.exit(name)
        cluster.run_until(lambda: "urgent" in cluster.running)
        cluster.exit("busy0")
        cluster.exit("busy1")
        cluster.apply(*(task(f"low{n}", 1, "stock", priority=-5) for n in range(2)))
        cluster.advance(120)
        self.assertEqual([cluster.tasks[f"low{n}"].state for n in range(2)], ["Running", "Running"])
        cluster.exit("urgent")
        cluster.advance(60)
        for name in [name for name in cluster.tasks if cluster.tasks[name].state == "Killing"]:
            cluster.exit(name)
        cluster.run_until(lambda: ranks.items() <= cluster.running.items(), timeout=60)


class Validation(ClusterTest):
    def test_invalid_objects_of_a_test_are_rejected(self):
        cluster = self.cluster(agents=1)
        for invalid, text in [(task("Bad_Name"), "Bad_Name"), (task("t", comand=["true"]), "comand")]:
            with self.assertRaisesRegex(ApiError, text):
                cluster.apply(invalid)
        self.assertEqual(cluster.tasks, {})

    def test_invalid_objects_of_a_scheduler_are_refused(self):
        def schedule(round):
            round.create(Object.new("Task", "Bad_Name", spec()))
            round.create(Object.new("Task", "typo", {"comand": ["true"]}))

        cluster = self.cluster(agents=1)
        scheduler = Scripted(schedule)
        cluster.start("mine", scheduler)
        cluster.advance(1)
        self.assertEqual(({name for name, _ in scheduler.refusals}, cluster.tasks), ({"Bad_Name", "typo"}, {}))

    def test_a_custom_resource_reaches_the_next_round(self):
        version = {"name": "v1", "served": True, "storage": True}
        version["schema"] = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
        names = {"kind": "Index", "plural": "indices"}
        cluster = self.cluster(agents=0)
        cluster.apply({
            "apiVersion": "apiextensions.k8s.io/v1",
            "kind": "CustomResourceDefinition",
            "metadata": {"name": "indices.example.com"},
            "spec": {"group": "example.com", "scope": "Namespaced", "names": names, "versions": [version]},
        })
        cluster.start("mine", Scripted(lambda round: round.objects("indices") and round.finish()), [("example.com/v1", "indices")])
        cluster.advance(1)
        cluster.apply({"apiVersion": "example.com/v1", "kind": "Index", "metadata": {"name": "i"}})
        self.assertTrue(cluster.is_active("mine"))
        cluster.advance(0.1)
        self.assertFalse(cluster.is_active("mine"))
