"""A scenario that reboots the pool `web`, which has s01 as a control plane."""

from .lab import Scenario, eventually


class RebootScenario(Scenario):
    def create(self, *args):
        super().create(*args)
        self.await_plan()

    def await_plan(self) -> str:
        return eventually("a reboot can be planned", lambda: self.lab.pooldeck("pool", "reboot", "web", "--plan-only"))

    def boot_ids(self) -> dict[str, str]:
        return {name: self.lab.sh(name, "cat /proc/sys/kernel/random/boot_id") for name in self.lab.members("web")}

    def rebooted(self, before: dict[str, str]) -> set[str]:
        return {name for name, boot_id in self.boot_ids().items() if boot_id != before[name]}

    def last_run(self) -> dict:
        return max(self.lab.json("run", "list")["runs"], key=lambda run: run["id"])

    def cordoned(self) -> list[str]:
        query = "jsonpath={.items[?(@.spec.unschedulable==true)].metadata.name}"
        return self.lab.kubectl("s01", "get", "nodes", "-o", query).split()

    def assert_succeeds(self):
        self.assertEqual(eventually("the run ends", lambda: self.last_run()["outcome"], 900, interval=3), "succeeded")
        self.assertEqual(self.lab.nodes("s01"), dict.fromkeys(self.lab.members("web"), True))
        self.assertEqual(self.cordoned(), [])
