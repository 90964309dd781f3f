"""Usage: pools.py DRIVER. Two workers write through a pool of four connections until the first error."""
import asyncio
import sys

import asyncpg
import psycopg_pool

INSERT = "INSERT INTO log (note) VALUES (current_setting('app.driver') || {})"


async def with_asyncpg():
    async def work():
        while True:
            # This pool resets a connection that is returned.
            async with pool.acquire() as connection:
                await connection.execute('SELECT set_config($1, $2, false)', 'app.driver', 'asyncpg')
                for _ in range(10):
                    async with connection.transaction():
                        await connection.execute(INSERT.format('$1'), '')
                    await asyncio.sleep(0.1)

    pool = await asyncpg.create_pool(min_size=4, max_size=4)
    await asyncio.gather(work(), work())


async def with_psycopg():
    async def configure(connection):
        await connection.execute('SET app.driver = psycopg')
        await connection.commit()

    async def work():
        while True:
            async with pool.connection() as connection:
                await connection.execute(INSERT.format('%s'), [''], prepare=True)
            await asyncio.sleep(0.1)

    async with psycopg_pool.AsyncConnectionPool(min_size=4, configure=configure) as pool:
        await asyncio.gather(work(), work())


asyncio.run(with_asyncpg() if sys.argv[1] == 'asyncpg' else with_psycopg())
