"""Creates the tables of a drive in a schema, and reads and writes its identity (docs/formats/postgres.md).

Everything here blocks, and raises psycopg.Error.
"""

from typing import NamedTuple

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.engine.index.group_commit import COMMIT_SEQ
from cluster.engine.index.schema import SCHEMA_VERSION
from cluster.engine.index.totals import total_statements
from ext.postgres.connections import PgSession
from ext.postgres.dialect import translate_tables

_VERSION = 1  # of the tables below; those of the index have their own
_TO_ADD, _TO_SUBTRACT = total_statements("{bucket} || convert_to(({tag})::text, 'UTF8')")
# Each opening defines it again, because earlier versions did not count what only snapshots hold.
UPDATE_TOTALS = f"""
CREATE OR REPLACE FUNCTION update_totals() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF old.numbers <> 0 OR old.tiered <> 0 THEN {_TO_SUBTRACT} END IF;
    IF new.numbers <> 0 OR new.tiered <> 0 THEN {_TO_ADD} END IF;
    RETURN NULL;
END $$;"""
_TABLES = f"""
CREATE TABLE storectl_drive(version integer NOT NULL, index_version integer NOT NULL, id bytea NOT NULL,
                            format bytea NOT NULL, owner bytea);
CREATE TABLE block(data_id bytea, position bigint, number bigint, crcs bytea NOT NULL, data bytea NOT NULL,
                   PRIMARY KEY(data_id, position, number));
ALTER TABLE block ALTER data SET STORAGE EXTERNAL;  -- uncompressed, so that a range is read without the rest
CREATE TABLE loose(data_id bytea, position bigint, PRIMARY KEY(data_id, position));

{UPDATE_TOTALS}
CREATE TRIGGER update_totals AFTER INSERT OR DELETE OR UPDATE OF numbers ON head
FOR EACH ROW EXECUTE FUNCTION update_totals();

CREATE FUNCTION update_loose() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    IF TG_OP = 'DELETE' THEN INSERT INTO loose VALUES (old.data_id, old.position) ON CONFLICT DO NOTHING;
    ELSE DELETE FROM loose WHERE data_id = new.data_id AND position = new.position;
    END IF;
    RETURN NULL;
END $$;
CREATE TRIGGER update_loose AFTER INSERT OR UPDATE OR DELETE ON shard FOR EACH ROW EXECUTE FUNCTION update_loose();

CREATE FUNCTION check_owner(token bytea, last_commit bytea) RETURNS void LANGUAGE plpgsql AS $$ BEGIN
    IF token IS DISTINCT FROM (SELECT owner FROM storectl_drive)
    OR last_commit IS DISTINCT FROM (SELECT value FROM ctl WHERE name = '{COMMIT_SEQ}') THEN
        RAISE 'another node or a restore has changed the schema';
    END IF;
END $$;
"""
_RELATIONS = """
SELECT relname FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = $1
ORDER BY relname <> 'storectl_drive', relname LIMIT 1"""


class IdentityRow(NamedTuple):
    """The id of a drive, its format document, and the token of the process that has last opened it."""

    drive: DriveId
    document: bytes
    owner: bytes | None


def read_identity_row(session: PgSession, schema: str) -> IdentityRow | None:
    """Returns the row of the table storectl_drive, or None if the schema is absent or empty.

    Raises ConfigError if the schema holds anything else.
    """
    relation = session.execute(_RELATIONS, (schema,)).fetchone()
    if relation is None:
        return None
    if relation[0] != "storectl_drive":
        raise ConfigError(
            f'the schema "{schema}" holds "{relation[0]}", and storectl uses only an empty one: name another after the '
            "database, as in postgresql://HOST/DATABASE/SCHEMA"
        )
    versions = session.execute("SELECT version, index_version FROM storectl_drive").fetchone()
    if versions is None:
        raise ConfigError("its tables are incomplete: let the restore finish")
    if versions != (_VERSION, SCHEMA_VERSION):
        raise ConfigError(
            f"its tables have version {versions[0]}.{versions[1]}, and this program knows version "
            f"{_VERSION}.{SCHEMA_VERSION} only: start the storectl that wrote them"
        )
    ((drive, document, owner),) = session.execute("SELECT id, format, owner FROM storectl_drive")
    return IdentityRow(DriveId(drive), document, owner)


def write_identity_row(session: PgSession, schema: str, drive: DriveId, document: bytes) -> None:
    """Stores the format document of a drive, and creates all tables first if there are none, in one transaction.

    Raises ConfigError if the schema holds anything but this drive.
    """
    with session.transaction():
        identity = read_identity_row(session, schema)
        if identity is None:
            # IF NOT EXISTS would need the right to create schemas even if the administrator has made this one.
            if session.execute("SELECT current_schema()").fetchone() == (None,):
                session.execute(f'CREATE SCHEMA "{schema}"'.encode())
            session.execute(f"{translate_tables()} {_TABLES}".encode())
            session.execute(
                "INSERT INTO storectl_drive VALUES ($1, $2, $3, $4)",
                (_VERSION, SCHEMA_VERSION, drive, document),
            )
        elif identity.drive == drive:
            session.execute("UPDATE storectl_drive SET format = $1", (document,))
        else:
            raise ConfigError("another node has made it a drive in the meantime")
