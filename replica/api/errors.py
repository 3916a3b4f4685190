"""A replica's errors, with ClickHouse's names and codes (ErrorCodes.cpp).

`to_json()` and `error_from_json()` preserve an error's class between processes, so clients, other replicas and tests
all catch the same exception.
"""

from __future__ import annotations

import errno
import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import ClassVar, Self


class ClickHouseError(Exception):
    """Base class of these errors. The message states what failed and what to do next."""

    code: ClassVar[int] = 1002
    name: ClassVar[str] = "UNKNOWN_EXCEPTION"

    # Set by `at_row`, and not sent to other processes.
    row: int | None = None
    row_detail: str = ""

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.message = message

    @classmethod
    def at_row(cls, row: int, detail: str) -> Self:
        """Return an error about one row of the input, counted from 1. Its message is "Row N" and then `detail`."""
        error = cls(f"Row {row}{detail}")
        error.row, error.row_detail = row, detail
        return error

    def to_json(self) -> str:
        return json.dumps({"code": self.code, "name": self.name, "message": self.message})


class UnsupportedMethod(ClickHouseError):
    code, name = 1, "UNSUPPORTED_METHOD"


class CannotParseText(ClickHouseError):
    code, name = 6, "CANNOT_PARSE_TEXT"


class ThereIsNoColumn(ClickHouseError):
    code, name = 8, "THERE_IS_NO_COLUMN"


class NotFoundColumnInBlock(ClickHouseError):
    code, name = 10, "NOT_FOUND_COLUMN_IN_BLOCK"


class ParameterOutOfBound(ClickHouseError):
    code, name = 12, "PARAMETER_OUT_OF_BOUND"


class DuplicateColumn(ClickHouseError):
    code, name = 15, "DUPLICATE_COLUMN"


class NoSuchColumnInTable(ClickHouseError):
    code, name = 16, "NO_SUCH_COLUMN_IN_TABLE"


class NumberOfColumnsDoesntMatch(ClickHouseError):
    code, name = 20, "NUMBER_OF_COLUMNS_DOESNT_MATCH"


class CannotParseEscapeSequence(ClickHouseError):
    code, name = 25, "CANNOT_PARSE_ESCAPE_SEQUENCE"


class CannotParseQuotedString(ClickHouseError):
    code, name = 26, "CANNOT_PARSE_QUOTED_STRING"


class CannotParseInputAssertionFailed(ClickHouseError):
    code, name = 27, "CANNOT_PARSE_INPUT_ASSERTION_FAILED"


class CannotReadAllData(ClickHouseError):
    code, name = 33, "CANNOT_READ_ALL_DATA"


class BadArguments(ClickHouseError):
    code, name = 36, "BAD_ARGUMENTS"


class CannotParseDate(ClickHouseError):
    code, name = 38, "CANNOT_PARSE_DATE"


class ChecksumDoesntMatch(ClickHouseError):
    code, name = 40, "CHECKSUM_DOESNT_MATCH"


class CannotParseDatetime(ClickHouseError):
    code, name = 41, "CANNOT_PARSE_DATETIME"


class NumberOfArgumentsDoesntMatch(ClickHouseError):
    code, name = 42, "NUMBER_OF_ARGUMENTS_DOESNT_MATCH"


class IllegalTypeOfArgument(ClickHouseError):
    code, name = 43, "ILLEGAL_TYPE_OF_ARGUMENT"


class IllegalColumn(ClickHouseError):
    code, name = 44, "ILLEGAL_COLUMN"


class UnknownFunction(ClickHouseError):
    code, name = 46, "UNKNOWN_FUNCTION"


class UnknownIdentifier(ClickHouseError):
    code, name = 47, "UNKNOWN_IDENTIFIER"


class NotImplementedInModel(ClickHouseError):
    code, name = 48, "NOT_IMPLEMENTED"


class OnlyDeclared(NotImplementedInModel):
    """A use of something that the model stores but never runs. Another process gets NotImplementedInModel."""


class LogicalError(ClickHouseError):
    """A bug in the server. Creating one notifies the observer set by `observing_logical_errors`."""

    code, name = 49, "LOGICAL_ERROR"

    def __init__(self, message: str) -> None:
        super().__init__(message)
        if (observer := _observer.get()) is not None:
            observer(self)


_observer: ContextVar[Callable[[LogicalError], None] | None] = ContextVar("logical_error_observer", default=None)


@contextmanager
def observing_logical_errors(observer: Callable[[LogicalError], None] | None) -> Iterator[None]:
    """Pass every LogicalError created in the block, or in tasks that it starts, to `observer`; None disables it."""
    token = _observer.set(observer)
    try:
        yield
    finally:
        _observer.reset(token)


class UnknownType(ClickHouseError):
    code, name = 50, "UNKNOWN_TYPE"


class TypeMismatch(ClickHouseError):
    code, name = 53, "TYPE_MISMATCH"


class UnknownStorage(ClickHouseError):
    code, name = 56, "UNKNOWN_STORAGE"


class TableAlreadyExists(ClickHouseError):
    code, name = 57, "TABLE_ALREADY_EXISTS"


class IllegalTypeOfColumnForFilter(ClickHouseError):
    code, name = 59, "ILLEGAL_TYPE_OF_COLUMN_FOR_FILTER"


class UnknownTable(ClickHouseError):
    code, name = 60, "UNKNOWN_TABLE"


class SqlSyntaxError(ClickHouseError):
    code, name = 62, "SYNTAX_ERROR"


class UnknownAggregateFunction(ClickHouseError):
    code, name = 63, "UNKNOWN_AGGREGATE_FUNCTION"


class ArgumentOutOfBound(ClickHouseError):
    code, name = 69, "ARGUMENT_OUT_OF_BOUND"


class CannotConvertType(ClickHouseError):
    code, name = 70, "CANNOT_CONVERT_TYPE"


class CannotParseNumber(ClickHouseError):
    code, name = 72, "CANNOT_PARSE_NUMBER"


class UnknownFormat(ClickHouseError):
    code, name = 73, "UNKNOWN_FORMAT"


class IncorrectFileName(ClickHouseError):
    code, name = 79, "INCORRECT_FILE_NAME"


class IncorrectQuery(ClickHouseError):
    code, name = 80, "INCORRECT_QUERY"


class UnknownDatabase(ClickHouseError):
    code, name = 81, "UNKNOWN_DATABASE"


class DatabaseAlreadyExists(ClickHouseError):
    code, name = 82, "DATABASE_ALREADY_EXISTS"


class EmptyListOfColumnsPassed(ClickHouseError):
    code, name = 90, "EMPTY_LIST_OF_COLUMNS_PASSED"


class UnknownSetting(ClickHouseError):
    code, name = 115, "UNKNOWN_SETTING"


class IncompatibleColumns(ClickHouseError):
    code, name = 122, "INCOMPATIBLE_COLUMNS"


class IncorrectResultOfScalarSubquery(ClickHouseError):
    code, name = 125, "INCORRECT_RESULT_OF_SCALAR_SUBQUERY"


class IllegalIndex(ClickHouseError):
    code, name = 127, "ILLEGAL_INDEX"


class NoElementsInConfig(ClickHouseError):
    code, name = 139, "NO_ELEMENTS_IN_CONFIG"


class SamplingNotSupported(ClickHouseError):
    code, name = 141, "SAMPLING_NOT_SUPPORTED"


class IllegalDivision(ClickHouseError):
    code, name = 153, "ILLEGAL_DIVISION"


class TooManyRows(ClickHouseError):
    code, name = 158, "TOO_MANY_ROWS"


class TimeoutExceeded(ClickHouseError):
    code, name = 159, "TIMEOUT_EXCEEDED"


class TooSlow(ClickHouseError):
    code, name = 160, "TOO_SLOW"


class Readonly(ClickHouseError):
    code, name = 164, "READONLY"


class TooDeepAst(ClickHouseError):
    code, name = 167, "TOO_DEEP_AST"


class CyclicAliases(ClickHouseError):
    code, name = 174, "CYCLIC_ALIASES"


class MultipleExpressionsForAlias(ClickHouseError):
    code, name = 179, "MULTIPLE_EXPRESSIONS_FOR_ALIAS"


class IllegalFinal(ClickHouseError):
    code, name = 181, "ILLEGAL_FINAL"


class IllegalPrewhere(ClickHouseError):
    code, name = 182, "ILLEGAL_PREWHERE"


class IllegalAggregation(ClickHouseError):
    code, name = 184, "ILLEGAL_AGGREGATION"


class SizesOfArraysDontMatch(ClickHouseError):
    code, name = 190, "SIZES_OF_ARRAYS_DONT_MATCH"


class RequiredPassword(ClickHouseError):
    code, name = 194, "REQUIRED_PASSWORD"


class TooManySimultaneousQueries(ClickHouseError):
    code, name = 202, "TOO_MANY_SIMULTANEOUS_QUERIES"


class AliasRequired(ClickHouseError):
    code, name = 206, "ALIAS_REQUIRED"


class SocketTimeout(ClickHouseError):
    code, name = 209, "SOCKET_TIMEOUT"


class NetworkError(ClickHouseError):
    code, name = 210, "NETWORK_ERROR"


class NotAnAggregate(ClickHouseError):
    code, name = 215, "NOT_AN_AGGREGATE"


class QueryWithSameIdIsAlreadyRunning(ClickHouseError):
    code, name = 216, "QUERY_WITH_SAME_ID_IS_ALREADY_RUNNING"


class TableIsDropped(ClickHouseError):
    code, name = 218, "TABLE_IS_DROPPED"


class DatabaseNotEmpty(ClickHouseError):
    code, name = 219, "DATABASE_NOT_EMPTY"


class UnexpectedAstStructure(ClickHouseError):
    code, name = 223, "UNEXPECTED_AST_STRUCTURE"


class ReplicaIsAlreadyActive(ClickHouseError):
    code, name = 224, "REPLICA_IS_ALREADY_ACTIVE"


class TooManyUnexpectedDataParts(ClickHouseError):
    code, name = 231, "TOO_MANY_UNEXPECTED_DATA_PARTS"


class NoSuchDataPart(ClickHouseError):
    code, name = 232, "NO_SUCH_DATA_PART"


class BadDataPartName(ClickHouseError):
    code, name = 233, "BAD_DATA_PART_NAME"


class NoReplicaHasPart(ClickHouseError):
    code, name = 234, "NO_REPLICA_HAS_PART"


class DuplicateDataPart(ClickHouseError):
    code, name = 235, "DUPLICATE_DATA_PART"


class Aborted(ClickHouseError):
    code, name = 236, "ABORTED"


class MemoryLimitExceeded(ClickHouseError):
    code, name = 241, "MEMORY_LIMIT_EXCEEDED"


class TableIsReadOnly(ClickHouseError):
    code, name = 242, "TABLE_IS_READ_ONLY"


class NotEnoughSpace(ClickHouseError):
    code, name = 243, "NOT_ENOUGH_SPACE"


class UnexpectedZooKeeperError(ClickHouseError):
    code, name = 244, "UNEXPECTED_ZOOKEEPER_ERROR"


class CorruptedData(ClickHouseError):
    code, name = 246, "CORRUPTED_DATA"


class InvalidPartitionValue(ClickHouseError):
    code, name = 248, "INVALID_PARTITION_VALUE"


class TooManyParts(ClickHouseError):
    code, name = 252, "TOO_MANY_PARTS"


class ReplicaAlreadyExists(ClickHouseError):
    code, name = 253, "REPLICA_ALREADY_EXISTS"


class NoActiveReplicas(ClickHouseError):
    code, name = 254, "NO_ACTIVE_REPLICAS"


class PartitionAlreadyExists(ClickHouseError):
    code, name = 256, "PARTITION_ALREADY_EXISTS"


class PartitionDoesntExist(ClickHouseError):
    code, name = 257, "PARTITION_DOESNT_EXIST"


class CannotDecompress(ClickHouseError):
    code, name = 271, "CANNOT_DECOMPRESS"


class DistributedInJoinSubqueryDenied(ClickHouseError):
    code, name = 288, "DISTRIBUTED_IN_JOIN_SUBQUERY_DENIED"


class AllConnectionTriesFailed(ClickHouseError):
    code, name = 279, "ALL_CONNECTION_TRIES_FAILED"


class TooFewLiveReplicas(ClickHouseError):
    code, name = 285, "TOO_FEW_LIVE_REPLICAS"


class UnsatisfiedQuorumForPreviousWrite(ClickHouseError):
    code, name = 286, "UNSATISFIED_QUORUM_FOR_PREVIOUS_WRITE"


class UnknownFormatVersion(ClickHouseError):
    code, name = 287, "UNKNOWN_FORMAT_VERSION"


class ReplicaIsNotInQuorum(ClickHouseError):
    code, name = 289, "REPLICA_IS_NOT_IN_QUORUM"


class LimitExceeded(ClickHouseError):
    code, name = 290, "LIMIT_EXCEEDED"


class TableWasNotDropped(ClickHouseError):
    code, name = 305, "TABLE_WAS_NOT_DROPPED"


class TooDeepRecursion(ClickHouseError):
    code, name = 306, "TOO_DEEP_RECURSION"


class UnexpectedNodeInZooKeeper(ClickHouseError):
    code, name = 308, "UNEXPECTED_NODE_IN_ZOOKEEPER"


class UnknownStatusOfInsert(ClickHouseError):
    code, name = 319, "UNKNOWN_STATUS_OF_INSERT"


class ValueIsOutOfRangeOfDataType(ClickHouseError):
    code, name = 321, "VALUE_IS_OUT_OF_RANGE_OF_DATA_TYPE"


class UnknownDatabaseEngine(ClickHouseError):
    code, name = 336, "UNKNOWN_DATABASE_ENGINE"


class Unfinished(ClickHouseError):
    code, name = 341, "UNFINISHED"


class MetadataMismatch(ClickHouseError):
    code, name = 342, "METADATA_MISMATCH"


class SupportIsDisabled(ClickHouseError):
    code, name = 344, "SUPPORT_IS_DISABLED"


class CannotInsertNullInOrdinaryColumn(ClickHouseError):
    code, name = 349, "CANNOT_INSERT_NULL_IN_ORDINARY_COLUMN"


class SessionNotFound(ClickHouseError):
    code, name = 372, "SESSION_NOT_FOUND"


class SessionIsLocked(ClickHouseError):
    code, name = 373, "SESSION_IS_LOCKED"


class InvalidSessionTimeout(ClickHouseError):
    code, name = 374, "INVALID_SESSION_TIMEOUT"


class CannotParseUuid(ClickHouseError):
    code, name = 376, "CANNOT_PARSE_UUID"


class PartIsTemporarilyLocked(ClickHouseError):
    code, name = 384, "PART_IS_TEMPORARILY_LOCKED"


class NoCommonType(ClickHouseError):
    code, name = 386, "NO_COMMON_TYPE"


class CannotAssignOptimize(ClickHouseError):
    code, name = 388, "CANNOT_ASSIGN_OPTIMIZE"


class InsertWasDeduplicated(ClickHouseError):
    code, name = 389, "INSERT_WAS_DEDUPLICATED"


class CannotGetCreateTableQuery(ClickHouseError):
    code, name = 390, "CANNOT_GET_CREATE_TABLE_QUERY"


class QueryIsProhibited(ClickHouseError):
    code, name = 392, "QUERY_IS_PROHIBITED"


class ClusterDoesntExist(ClickHouseError):
    code, name = 701, "CLUSTER_DOESNT_EXIST"


class QueryWasCancelled(ClickHouseError):
    code, name = 394, "QUERY_WAS_CANCELLED"


class FunctionThrowIfValueIsNonZero(ClickHouseError):
    code, name = 395, "FUNCTION_THROW_IF_VALUE_IS_NON_ZERO"


class TooManyRowsOrBytes(ClickHouseError):
    code, name = 396, "TOO_MANY_ROWS_OR_BYTES"


class InvalidJoinOnExpression(ClickHouseError):
    code, name = 403, "INVALID_JOIN_ON_EXPRESSION"


class DecimalOverflow(ClickHouseError):
    code, name = 407, "DECIMAL_OVERFLOW"


class AllReplicasLost(ClickHouseError):
    code, name = 415, "ALL_REPLICAS_LOST"


class ReplicaStatusChanged(ClickHouseError):
    code, name = 416, "REPLICA_STATUS_CHANGED"


class IllegalSyntaxForCodecType(ClickHouseError):
    code, name = 431, "ILLEGAL_SYNTAX_FOR_CODEC_TYPE"


class UnknownCodec(ClickHouseError):
    code, name = 432, "UNKNOWN_CODEC"


class IllegalCodecParameter(ClickHouseError):
    code, name = 433, "ILLEGAL_CODEC_PARAMETER"


class InvalidLimitExpression(ClickHouseError):
    code, name = 440, "INVALID_LIMIT_EXPRESSION"


class BadDatabaseForTemporaryTable(ClickHouseError):
    code, name = 442, "BAD_DATABASE_FOR_TEMPORARY_TABLE"


class BadTtlExpression(ClickHouseError):
    code, name = 450, "BAD_TTL_EXPRESSION"


class SuspiciousTypeForLowCardinality(ClickHouseError):
    code, name = 455, "SUSPICIOUS_TYPE_FOR_LOW_CARDINALITY"


class UnknownQueryParameter(ClickHouseError):
    code, name = 456, "UNKNOWN_QUERY_PARAMETER"


class BadQueryParameter(ClickHouseError):
    code, name = 457, "BAD_QUERY_PARAMETER"


class CannotParseBool(ClickHouseError):
    code, name = 467, "CANNOT_PARSE_BOOL"


class ViolatedConstraint(ClickHouseError):
    code, name = 469, "VIOLATED_CONSTRAINT"


class InvalidSettingValue(ClickHouseError):
    code, name = 471, "INVALID_SETTING_VALUE"


class ReadonlySetting(ClickHouseError):
    code, name = 472, "READONLY_SETTING"


class AccessDenied(ClickHouseError):
    code, name = 497, "ACCESS_DENIED"


class AuthenticationFailed(ClickHouseError):
    code, name = 516, "AUTHENTICATION_FAILED"


class CannotAssignAlter(ClickHouseError):
    code, name = 517, "CANNOT_ASSIGN_ALTER"


class AlterOfColumnIsForbidden(ClickHouseError):
    code, name = 524, "ALTER_OF_COLUMN_IS_FORBIDDEN"


class NotALeader(ClickHouseError):
    code, name = 529, "NOT_A_LEADER"


class DataTypeCannotBeUsedInKey(ClickHouseError):
    code, name = 549, "DATA_TYPE_CANNOT_BE_USED_IN_KEY"


class NoSuchProjectionInTable(ClickHouseError):
    code, name = 582, "NO_SUCH_PROJECTION_IN_TABLE"


class IllegalProjection(ClickHouseError):
    code, name = 583, "ILLEGAL_PROJECTION"


class CannotParseIpv4(ClickHouseError):
    code, name = 675, "CANNOT_PARSE_IPV4"


class CannotParseIpv6(ClickHouseError):
    code, name = 676, "CANNOT_PARSE_IPV6"


class UnknownElementOfEnum(ClickHouseError):
    code, name = 691, "UNKNOWN_ELEMENT_OF_ENUM"


class TooManyMutations(ClickHouseError):
    code, name = 692, "TOO_MANY_MUTATIONS"


class TableNotEmpty(ClickHouseError):
    code, name = 705, "TABLE_NOT_EMPTY"


class IllegalStatistics(ClickHouseError):
    code, name = 708, "ILLEGAL_STATISTICS"


class CannotForgetPartition(ClickHouseError):
    code, name = 716, "CANNOT_FORGET_PARTITION"


class RefreshFailed(ClickHouseError):
    code, name = 730, "REFRESH_FAILED"


class TableIsBeingRestarted(ClickHouseError):
    code, name = 733, "TABLE_IS_BEING_RESTARTED"


class DeduplicationIsNotPossible(ClickHouseError):
    code, name = 764, "DEDUPLICATION_IS_NOT_POSSIBLE"


class StorageRequiresParameter(ClickHouseError):
    code, name = 55, "STORAGE_REQUIRES_PARAMETER"


class AllReplicasAreStale(ClickHouseError):
    code, name = 369, "ALL_REPLICAS_ARE_STALE"


class DistributedTooManyPendingBytes(ClickHouseError):
    code, name = 574, "DISTRIBUTED_TOO_MANY_PENDING_BYTES"


class InvalidShardId(ClickHouseError):
    code, name = 577, "INVALID_SHARD_ID"


class TooLargeDistributedDepth(ClickHouseError):
    code, name = 581, "TOO_LARGE_DISTRIBUTED_DEPTH"


class KeeperException(ClickHouseError):
    code, name = 999, "KEEPER_EXCEPTION"


class StdException(ClickHouseError):
    code, name = 1001, "STD_EXCEPTION"


_BY_NAME: dict[str, type[ClickHouseError]] = {kind.name: kind for kind in ClickHouseError.__subclasses__()}
_BY_NAME[ClickHouseError.name] = ClickHouseError


def error_class(code: int, name: str) -> type[ClickHouseError]:
    """Return the class of an error code. One that only the SQL engine raises gets its class on first use."""
    if name not in _BY_NAME:
        _BY_NAME[name] = type(name.title().replace("_", ""), (ClickHouseError,), {"code": code, "name": name})
    return _BY_NAME[name]


def error_with_code(code: int, message: str) -> ClickHouseError:
    """Return an error of the class that has this code, or a plain ClickHouseError."""
    return next((kind for kind in list(_BY_NAME.values()) if kind.code == code), ClickHouseError)(message)


def is_disk_full(problem: BaseException) -> bool:
    return isinstance(problem, OSError) and problem.errno in (errno.ENOSPC, errno.EDQUOT)


def full_disk_advice(problem: OSError) -> str:
    """Return what a command prints if `is_disk_full`. The error of a `write` names no file."""
    disk = problem.filename or "TMPDIR or of the command's output"
    return f"{problem.strerror}: free some space on the disk of {disk}, and try again"


def full_tmpdir(writer: str) -> NotEnoughSpace:
    """Return the error of a `writer` that has no space for its temporary files."""
    import tempfile  # slow to import

    return NotEnoughSpace(
        f"{writer} has run out of space in TMPDIR ({tempfile.gettempdir()}). Free some space there, or set TMPDIR to "
        "a folder on a larger disk; a running cluster needs a restart for that"
    )


@contextmanager
def reporting_full_tmpdir(writer: str) -> Iterator[None]:
    """Raise `full_tmpdir` in place of the OSError of a full disk."""
    try:
        yield
    except OSError as problem:
        if is_disk_full(problem):
            raise full_tmpdir(writer) from problem
        raise


def as_clickhouse_error(problem: Exception, advice: str = "") -> ClickHouseError:
    """Return the error that a client gets for any exception. `advice` follows the text of an unexpected one."""
    if isinstance(problem, ClickHouseError):
        return problem
    if is_disk_full(problem):
        return NotEnoughSpace(f"The disk is full: {problem}. Free some space and try again")
    return StdException(f"{type(problem).__name__}: {problem}{advice}")


@contextmanager
def reporting_full_disk() -> Iterator[None]:
    """Raise NotEnoughSpace in place of the OSError of a full disk."""
    try:
        yield
    except OSError as problem:
        if is_disk_full(problem):
            raise as_clickhouse_error(problem) from problem
        raise


def error_from_json(text: str) -> ClickHouseError:
    """Decode the result of `to_json`. Any other text becomes the message of a plain ClickHouseError."""
    try:
        record = json.loads(text)
        return error_class(int(record["code"]), str(record["name"]))(record["message"])
    except (ValueError, KeyError, TypeError):
        return ClickHouseError(text)
