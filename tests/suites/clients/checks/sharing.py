"""Real libraries as the users of docs/guides/sharing.md. The node's flags and the ACL rules come from that page."""

import pathlib
import re
import shlex

from clients.checks.backends import run_bullmq_jobs, run_rq_jobs
from clients.checks.celery_results import run_tasks
from clients.checks.frameworks import use_django_cache
from harness import Skipped, check, equal
from node import Node

GUIDE = pathlib.Path(__file__).parents[4] / "docs/guides/sharing.md"


def commands(prefix: str) -> list[list[str]]:
    """The arguments of the guide's commands that begin with `prefix`."""
    text = GUIDE.read_text().replace("\\\n", " ")
    return [shlex.split(it) for it in re.findall(rf"^{prefix} (.*)$", text, re.MULTILINE)]


def create_users(node: Node) -> dict[str, str]:
    """Returns the URL of each user that has a password."""
    urls = {}
    for name, *rules in commands("redis-cli ACL SETUSER"):
        node.client().execute_command("ACL", "SETUSER", name, *rules)
        if found := re.search(r">(\S+) db=(\d+)", " ".join(rules)):
            urls[name] = f"redis://{name}:{found[1]}@{node.host}:{node.port}/{found[2]}"
    return urls


@check
def libraries_run_as_the_users_of_the_guide(node: Node) -> None:
    if not node.is_velodrome:
        raise Skipped("the flags are specific to Velodrome")
    [flags] = commands("velodrome local --")
    with Node(node.config, flags) as shared:
        urls = create_users(shared)
        # A library that dropped its credentials would otherwise pass as the default user.
        shared.client().execute_command("ACL", "SETUSER", "admin", "on", ">admin", "~*", "+@all")
        admin = shared.client(username="admin", password="admin")
        admin.execute_command("ACL", "SETUSER", "default", "off")
        run_tasks(broker=urls["jobs"], backend=urls["jobs"])
        run_rq_jobs(urls["jobs"])
        run_bullmq_jobs(urls["jobs"])
        use_django_cache(urls["cache"])
        # Libraries ignore some errors.
        equal([(it["username"], it["object"]) for it in admin.acl_log()], [], "denied requests")
