"""A provider for Apache Airflow, which needs the extra `airflow`.

Airflow imports this module while it starts, so the module must not import Airflow.
"""

from typing import Any


def get_provider_info() -> dict[str, Any]:
    """Describes the provider to Airflow, which finds this function by the package's entry point."""
    connection = {
        "connection-type": "metastore",
        "hook-class-name": "metastore.airflow.hooks.MetastoreHook",
        "hook-name": "Metastore",
        "ui-field-behaviour": {
            "hidden-fields": ["schema", "login", "port"],
            "relabeling": {"host": "Dispatchers", "password": "Token"},
            "placeholders": {"host": "https://d1.example:8081,https://d2.example:8081"},
        },
    }
    return {
        "package-name": "metastore-client",
        "name": "Metastore",
        "description": "Runs jobs on a Metastore cluster.",
        "connection-types": [connection],
        "extra-links": ["metastore.airflow.operators.ConsoleLink"],
    }
