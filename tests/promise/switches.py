"""The moments at which an operation switches the database's volume to other data or to another replica. They are too short to hit by time.

draft    its checkpoint is being copied, while the old version runs
taking   the old version has stopped, and the checkpoint is being completed
rename   a rollback puts the checkpoint in its place
staged   a restore's copy has a replica in sync, while the app still runs
swap     a restore deletes the claim, to give its name to that copy
copying  a move fills a new replica beside the old one
relink   the binding names another replica as in sync, or none
"""

from synchronous_lab import BINDINGS, Watch
from workload import APP, DATABASE_CLAIM

CLAIM = f"/api/v1/namespaces/{APP}/persistentvolumeclaims?fieldSelector=metadata.name%3D{DATABASE_CLAIM}"
PHASES = {"draft": "Preparing", "taking": "Taking", "rename": "Restoring"}
SWITCHES = (*PHASES, "staged", "swap", "copying", "relink")


class Switch(Watch):
    """Watches for one of them at the user's node. Enter it before the operation starts."""

    def __init__(self, name, user):
        super().__init__(CLAIM if name in ("swap", "copying") else BINDINGS, user.node())
        self.name = name
        self.volume = user.database().volume
        self.known_volumes = {it.volume for it in user.places().values()}

    def has_come(self):
        match self.name:
            case "staged":
                return any(it.in_sync and it.volume not in self.known_volumes for _, it in self.bindings())
            case "swap":
                return any(it.type == "DELETED" or "deletionTimestamp" in it.object["metadata"] for it in self.changes)
            case "copying":
                return any(condition.get("reason") == "Copying" for it in self.changes for condition in it.object["status"].get("conditions", []))
            case "relink":
                return len({it.in_sync for _, it in self.bindings(self.volume)}) > 1
            case _:
                # The first version is from before the operation.
                return any(it.phase == PHASES[self.name] for _, it in self.bindings(self.volume)[1:])
