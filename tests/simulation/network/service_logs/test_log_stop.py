"""Nodes stop in order while they replicate a service log."""

import asyncio


async def test_no_task_outlives_its_node(opted_in):
    for node in opted_in.lives:
        await node.stop()

        assert node.error is None
        tasks = [task for task in asyncio.all_tasks() if task.owner is node]
        assert not [task for task in tasks if not task.cancelling()]
