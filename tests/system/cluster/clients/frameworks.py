"""Usage: frameworks.py DRIVER STRING. Connects with a string of `patronictl dsn`, and prints where it has arrived."""

import importlib
import json
import sys

QUERY = "SELECT concat_ws('|', current_user, current_database(), pg_is_in_recovery())"


def with_sqlalchemy(string: str) -> object:
    with importlib.import_module('sqlalchemy').create_engine(string).connect() as connection:
        return connection.exec_driver_sql(QUERY).scalar()


def with_django(string: str) -> object:
    importlib.import_module('django.conf').settings.configure(DATABASES={'default': json.loads(string)})
    importlib.import_module('django').setup()
    with importlib.import_module('django.db').connection.cursor() as cursor:
        cursor.execute(QUERY)
        return cursor.fetchone()[0]


print({'sqlalchemy': with_sqlalchemy, 'django': with_django}[sys.argv[1]](sys.argv[2]))
