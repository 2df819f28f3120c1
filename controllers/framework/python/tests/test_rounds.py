"""Rounds and their requests, without a cluster."""
import unittest

from stoa_framework import ApiError, Object, Scheduler, TaskUnit
from stoa_framework._session import Session
from stoa_framework._timer import RoundTimer
from stoa_framework.testing import RoundBuilder


class PrefersFast(Scheduler):
    def schedule(self, round):
        for unit in round.pending:
            if not unit.best_fit(round.offers, lambda task, offer: "fast" in offer.attributes):
                round.wait(unit, "too large")


def stored(name, spec):
    return {"kind": "Framework", "metadata": {"name": name, "namespace": "ns", "uid": name}, "spec": spec}


def session(scheduler, agents, tasks):
    it = Session(Object(stored("f", {"pool": "p"})), scheduler)
    offered = {"pool": "p", "resources": {"cpus": 2, "disk": "1Gi"}}
    it.observe("Offer", "LIST", [stored(name, offered | {"agent": name}) for name in agents])
    it.observe("Task", "LIST", [stored(name, {"resources": {"cpu": "500m"}}) for name in tasks])
    it.observe("Volume", "LIST", [])
    it.observe("Reservation", "LIST", [])
    return it


def accepts(request):
    return {it["name"]: "".join(task["name"] for task in it["body"]["tasks"]) for it in request.operations}


class Rounds(unittest.TestCase):
    def test_a_gang_follows_the_score_as_far_as_it_then_fits(self):
        for sizes, agents in [([2, 2, 2], "a2 a2 a1"), ([2, 2, 3], "a2 a2 a1"), ([3, 3, 2], "")]:
            builder = RoundBuilder().offer("a1", {"resources": {"cpus": 3}})
            builder.offer("a2", {"resources": {"cpus": 4}, "attributes": {"fast": "ssd"}})
            for n, cpus in enumerate(sizes):
                builder.task(f"t{n}", {"spec": {"group": "g", "resources": {"cpus": cpus}}})
            outcome = builder.run(PrefersFast())
            self.assertEqual(" ".join(agent for _, agent in sorted(outcome.launched.items())), agents)
            self.assertEqual(len(outcome.waiting), 0 if agents else 3)

    def test_a_gang_keeps_to_the_refusals_domains_and_exclusions_of_the_allocator(self):
        scores = {
            f"a{n}": {"cost": n, "domain": rack, "steps": [{"counter": n, "cost": 0, "exclusive": True}]}
            for n, rack in enumerate("xxyy")
        }
        scores["a1"]["refusal"] = {"cause": "AgentUnsuitable"}
        gang = [{"name": name, "class": 0} for name in "ab"]
        requests = session(PrefersFast(), scores, "ab").step({"units": [gang], "classes": [scores]})
        self.assertEqual(accepts(requests[0]), {"a2": "a", "a3": "b"})

    def test_the_rest_of_a_refused_accept_is_sent_at_once(self):
        it = session(PrefersFast(), ["a1"], "abc")
        first = it.step({"units": [[{"name": "a"}, {"name": "b"}], [{"name": "c"}]]})[0]
        cause = {"reason": "MaxRunningReached", "field": "operations[0].tasks[1]"}
        [rest] = it.on_rejected(first, ApiError(422, {"details": {"causes": [cause]}}))
        self.assertEqual(accepts(rest), {"a1": "c"})
        it.on_applied(rest, {})
        self.assertFalse(it.is_current)
        it.observe("Task", "MODIFIED", stored("c", {}) | {"status": {"state": "Staging"}})
        self.assertTrue(it.is_current)

    def test_a_reservation_and_a_volume_commit_with_their_task(self):
        class Database(Scheduler):
            def schedule(self, round):
                unit = TaskUnit.new("db", {"resources": {"cpus": 1}})
                unit.create(Object.new("Volume", "v", {"size": "1Gi"}))
                unit.create(Object.new("Reservation", "r", {"resources": {"cpus": 2}}))
                unit.best_fit(round.offers)
                assert round.offers[0].free == {"cpus": 0, "disk": 0}

        operations = session(Database(), ["a1"], "").step({"units": []})[0].operations
        reservation, volume, accept = (it["body"] for it in operations)
        self.assertEqual((reservation["spec"]["framework"], volume["spec"]["agent"]), ("f", "a1"))
        self.assertEqual(accept["tasks"][0]["reserved"], {"ns/r": {"cpus": 1}})

    def test_a_refused_creation_is_not_repeated_in_every_round(self):
        class Creator(Scheduler):
            def schedule(self, round):
                round.create(Object.new("Task", "t", {}))

        it = session(Creator(), [], "")
        [request] = it.step({"units": []})
        with self.assertLogs("stoa_framework"):
            it.on_rejected(request, ApiError(403, {"message": "exceeded quota"}))
        self.assertEqual(it.step({"units": []}), [])

    def test_a_task_end_gets_an_early_round_and_one_more(self):
        it = session(PrefersFast(), [], "a")
        for state, has_ended in [("Running", False), ("Finished", True), ("Finished", True)]:
            it.observe("Task", "MODIFIED", stored("a", {}) | {"status": {"state": state}})
            self.assertEqual(it.has_task_end, has_ended)
        it.step(None)
        self.assertFalse(it.has_task_end)

        timer = RoundTimer(0)
        timer.on_task_end(0.1)
        self.assertAlmostEqual(timer.due, 0.101)
        timer.on_round(0.101, 0, 0.11)
        self.assertAlmostEqual(timer.due, 0.16)
        timer.on_round(0.16, 0, 0.16)
        self.assertAlmostEqual(timer.due, 0.66)
