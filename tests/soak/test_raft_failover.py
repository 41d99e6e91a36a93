"""A hashicorp/raft service fails over between real regions, whose nodes and brokers are killed."""

from tests.harness.raft_service import run_raft_tests
from tests.harness.regions import running_regions
from tests.harness.servers import call


def test_no_confirmed_command_is_lost(tmp_path):
    with running_regions(tmp_path, ("east", "west", "south"), partition_count=1) as cluster:

        async def isolate(names):
            for ends, (link,) in cluster.links.items():
                if names.intersection(ends):
                    link.cut()
                elif link.is_cut:
                    link.heal()

        async def kill(name):
            cluster.regions[name].kill_node()
            cluster.regions[name].broker.kill()
            await cluster.regions[name].stop_node()  # closes its pipes

        async def start(name):
            await cluster.regions[name].broker.start()
            await cluster.regions[name].start_nodes()

        call(run_raft_tests(cluster.urls, isolate, kill=kill, start=start))
