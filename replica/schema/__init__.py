"""Table schemas: types (`types`), columns (`table`) and validation (`conform`).

DEFAULT values are computed one layer up, in `replica.definition.expression.defaults`.
"""

from replica.schema.conform import conform
from replica.schema.table import Column, TableSchema
from replica.schema.types import DataType, Kind, parse_type

__all__ = ["Column", "DataType", "Kind", "TableSchema", "conform", "parse_type"]
