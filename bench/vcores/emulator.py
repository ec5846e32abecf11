"""Compiles the Valgrind tool, and runs a server under it."""

import functools
import hashlib
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import load
import results
from experiment import CLUSTER_NODES, Experiment, Failure
from results import Result

HERE = Path(__file__).resolve().parent
PACKAGES = "valgrind, gcc, libc6-dev, binutils, iproute2 and util-linux"
VALGRIND_FILES = Path("/usr/libexec/valgrind")
# A tool is a static program without libc, linked with Valgrind's core at the address that this expects.
TOOL_FLAGS = (
    "-O2 -Wall -D_GNU_SOURCE -fno-strict-aliasing -fno-builtin -fno-stack-protector -fno-pie "
    "-DVGA_amd64 -DVGO_linux -DVGP_amd64_linux -DVGPV_amd64_linux_vanilla -I/usr/include/valgrind "
    "-no-pie -static -nodefaultlibs -nostartfiles -u _start -Wl,-Ttext-segment=0x58000000 "
    "-L/usr/lib/x86_64-linux-gnu/valgrind -lcoregrind-amd64-linux -lvex-amd64-linux -lgcc -lgcc-sup-amd64-linux"
)
# The default of tool/options.h.
PORT = 6379
FIRST_PEER_PORT = 7100
TIMEOUT_S = 600
LOG_LINES_SHOWN = 20


@functools.cache
def build() -> Path:
    """Compiles the tool unless the cache has this version, and returns its directory."""
    if not all(shutil.which(program) for program in ("valgrind.bin", "gcc", "ip", "unshare", "setpriv")):
        raise Failure(f"the emulator needs the Debian packages {PACKAGES}")
    sources = b"".join(path.read_bytes() for path in sorted(HERE.rglob("*.[ch]")))
    valgrind = subprocess.check_output(["valgrind.bin", "--version"])
    cache = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "velodrome" / "vcores"
    directory = cache / hashlib.sha256(sources + valgrind + TOOL_FLAGS.encode()).hexdigest()[:16]
    if directory.exists():
        return directory
    cache.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=cache) as scratch:
        built = Path(scratch, "built")
        built.mkdir()
        compile_into(built)
        try:
            built.rename(directory)
        except OSError:
            # Another run may have been faster.
            if not directory.exists():
                raise
    return directory


def compile_into(directory: Path) -> None:
    for name in ("vgpreload_core-amd64-linux.so", "default.supp"):
        shutil.copy(VALGRIND_FILES / name, directory)
    tool = ["-o", str(directory / "vcores-amd64-linux"), *map(str, sorted(HERE.glob("tool/*.c"))), *TOOL_FLAGS.split()]
    multiloader = ["-o", str(directory / "multiloader"), str(HERE / "multiloader.c"), "-O1", "-Wall", "-static"]
    for arguments in (tool, multiloader):
        if subprocess.run(["gcc", *arguments], check=False).returncode:
            raise Failure(f"the tool does not compile; it needs x86-64 and the Debian packages {PACKAGES}")


def run(experiment: Experiment) -> list[Result]:
    """Returns a result for each row."""
    options = [f"--{name}={value}" for name, value in tool_options(experiment).items()]
    valgrind = ["valgrind.bin", "-q", "--tool=vcores", "--vgdb=no", "--demangle=no", "--load=load", *options]
    environment = os.environ | {"VALGRIND_LIB": str(build()), "VELODROME_CLUSTER_SECRET": "0" * 32}
    with tempfile.TemporaryDirectory() as scratch:
        Path(scratch, "load").write_bytes(load.encode(experiment))
        try:
            process = subprocess.run(
                in_network_namespace([*valgrind, *program(experiment)]),
                cwd=scratch,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                errors="replace",
                timeout=TIMEOUT_S,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise Failure(f"no result within {TIMEOUT_S} s") from None
    lines = process.stdout.splitlines()
    if process.returncode or "done" not in lines:
        title = f"{experiment.server} failed on {experiment.cores} cores with {' '.join(experiment.rows)}:"
        raise Failure("\n".join([title, *lines[-LOG_LINES_SHOWN:]]))
    return results.parse(experiment, lines)


def run_all(experiments: Sequence[Experiment]) -> Iterator[Result]:
    """Runs one experiment on each of the host's CPUs at a time. The results are in their order."""
    build()
    with ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        for rows in pool.map(run, experiments):
            yield from rows


def in_network_namespace(command: list[str]) -> list[str]:
    unshare = ["unshare", "--net", *(["--map-root-user"] if os.getuid() else [])]
    return ["setpriv", "--pdeathsig=KILL", *unshare, "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *command]


def tool_options(experiment: Experiment) -> dict[str, int]:
    options = {
        # Velodrome leaves one CPU to its other threads.
        "cpus": experiment.cores + 1,
        "clients": experiment.connection_count(),
        "memory_mib": experiment.memory_mib(),
        "memcached": int(experiment.server == "memcached"),
    }
    if experiment.setup == "cluster":
        # The nodes must have formed their cluster.
        options["start_ms"] = 3000
    if experiment.server == "valkey":
        # Its I/O threads spin through the pauses, which takes real time.
        options |= {"start_ms": 5, "settle_ms": 1, "gap_ms": 1}
    return options | dict(experiment.tool_options)


def program(experiment: Experiment) -> list[str]:
    if experiment.setup != "cluster":
        return server_command(experiment, PORT)
    peers = ",".join(f"127.0.0.1:{FIRST_PEER_PORT + node}" for node in range(CLUSTER_NODES))
    nodes = []
    for node in range(CLUSTER_NODES):
        membership = [f"--peers={peers}", f"--peer-port={FIRST_PEER_PORT + node}", f"--node-id=n{node}"]
        nodes += ["--", *server_command(experiment, PORT + node), *membership]
    return [str(build() / "multiloader"), *nodes[1:]]


def server_command(experiment: Experiment, port: int) -> list[str]:
    binary, cores = shutil.which(experiment.binary), experiment.cores
    if not binary:
        raise Failure(f"there is no program {experiment.binary}")
    match experiment.server, experiment.setup:
        case "velodrome", setup:
            flags = (
                f"--bind=127.0.0.1 --resp-port={port} --memcached-port=0 --http-port=0 --cluster-port=0 "
                f"--max-memory={experiment.memory_mib()}mb --maxclients=9000 --shards={cores} --client-memory-max=1gb"
            )
            flags += " --appendonly --data-dir=." if setup == "aof" else ""
        case "valkey", ("plain" | "aof") as setup:
            # Left to itself, it would start its I/O threads only after the window.
            flags = f"--bind 127.0.0.1 --port {port} --io-threads {cores} --io-threads-always-active yes"
            flags += " --maxclients 9000" + (" --appendonly yes" if setup == "aof" else "")
        case "memcached", "plain":
            flags = f"-l 127.0.0.1 -p {port} -t {cores} -c 9000 -m 256 -u root"
        case "pogocache", "plain":
            flags = f"--port {port} --threads {cores} --uring no --warmup no --maxconns 9000"
        case server, setup:
            raise Failure(f"{server} has no setup {setup}")
    return [os.path.abspath(binary), *flags.split(), *experiment.server_flags]
