-- The settings and the schema of the catalog of artifacts. Sizes are in bytes, and times in ms.
PRAGMA auto_vacuum = INCREMENTAL;
PRAGMA journal_mode = WAL;
PRAGMA journal_size_limit = 16777216;
-- The coordinator syncs the write-ahead log itself.
PRAGMA synchronous = NORMAL;
-- The bytes of a deleted artifact must not stay in free pages.
PRAGMA secure_delete = ON;

BEGIN;

-- An artifact that has neither `data` nor a file, and is not in the bucket, is lost or about to arrive.
CREATE TABLE IF NOT EXISTS objects (
    hash BLOB NOT NULL,
    area INTEGER NOT NULL,
    size INTEGER NOT NULL,
    -- The time of the last upload, from which retention counts.
    stored_ms INTEGER NOT NULL,
    -- The time of the last download, by which local copies are evicted.
    used_ms INTEGER NOT NULL DEFAULT 0,
    -- The header of a part of a task's checkpoint.
    head BLOB,
    has_file INTEGER NOT NULL DEFAULT 0,
    in_bucket INTEGER NOT NULL DEFAULT 0,
    data BLOB,
    UNIQUE (hash, area)
);
CREATE INDEX IF NOT EXISTS others_by_age ON objects (area, stored_ms) WHERE head IS NULL;
CREATE INDEX IF NOT EXISTS parts_by_age ON objects (area, stored_ms) WHERE head IS NOT NULL;
CREATE INDEX IF NOT EXISTS files_by_use ON objects (in_bucket, used_ms) WHERE has_file = 1 AND area = 0;

-- An artifact without a row here is public. A later row has a higher `position`.
CREATE TABLE IF NOT EXISTS audiences (
    hash BLOB NOT NULL,
    position INTEGER NOT NULL,
    owner BLOB NOT NULL,
    vault BLOB NOT NULL,
    contents TEXT NOT NULL,
    PRIMARY KEY (hash, position)
) WITHOUT ROWID;

CREATE TABLE IF NOT EXISTS holders (
    hash BLOB NOT NULL,
    account BLOB NOT NULL,
    subject BLOB NOT NULL,
    size INTEGER NOT NULL,
    PRIMARY KEY (hash, account, subject)
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS holders_by_account ON holders (account, subject, size);

-- The objects of the bucket that no artifact needs.
CREATE TABLE IF NOT EXISTS garbage (hash BLOB PRIMARY KEY) WITHOUT ROWID;

-- The triggers keep these sums, so that start-up adds nothing up.
CREATE TABLE IF NOT EXISTS usage (account BLOB PRIMARY KEY, bytes INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS totals (durable INTEGER NOT NULL, transient INTEGER NOT NULL, bucket INTEGER NOT NULL);
INSERT INTO totals SELECT 0, 0, 0 WHERE NOT EXISTS (SELECT 1 FROM totals);

CREATE TRIGGER IF NOT EXISTS object_added AFTER INSERT ON objects BEGIN
    UPDATE totals SET
        durable = durable + new.size * (new.area = 0 AND (new.has_file OR new.data IS NOT NULL)),
        transient = transient + new.size * (new.area = 1 AND new.has_file),
        bucket = bucket + new.size * new.in_bucket;
END;

CREATE TRIGGER IF NOT EXISTS object_moved AFTER UPDATE OF size, has_file, in_bucket, data ON objects BEGIN
    UPDATE totals SET
        durable = durable + new.size * (new.area = 0 AND (new.has_file OR new.data IS NOT NULL))
            - old.size * (old.area = 0 AND (old.has_file OR old.data IS NOT NULL)),
        transient = transient + (new.area = 1) * (new.size * new.has_file - old.size * old.has_file),
        bucket = bucket + new.size * new.in_bucket - old.size * old.in_bucket;
END;

CREATE TRIGGER IF NOT EXISTS object_removed AFTER DELETE ON objects BEGIN
    UPDATE totals SET
        durable = durable - old.size * (old.area = 0 AND (old.has_file OR old.data IS NOT NULL)),
        transient = transient - old.size * (old.area = 1 AND old.has_file),
        bucket = bucket - old.size * old.in_bucket;
    DELETE FROM holders WHERE hash = old.hash AND old.area = 0;
    DELETE FROM audiences WHERE hash = old.hash AND NOT EXISTS (SELECT 1 FROM objects WHERE hash = old.hash);
    -- The bucket may also hold a corrupt or repaired object of a lost artifact.
    INSERT OR IGNORE INTO garbage SELECT old.hash
        WHERE old.in_bucket OR old.area = 0 AND NOT old.has_file AND old.data IS NULL;
END;

-- An artifact counts once for an account, however many of its jobs hold it.
CREATE TRIGGER IF NOT EXISTS holder_added AFTER INSERT ON holders
WHEN NOT EXISTS (SELECT 1 FROM holders WHERE hash = new.hash AND account = new.account AND subject != new.subject) BEGIN
    INSERT INTO usage SELECT new.account, 0 WHERE NOT EXISTS (SELECT 1 FROM usage WHERE account = new.account);
    UPDATE usage SET bytes = bytes + new.size WHERE account = new.account;
END;

CREATE TRIGGER IF NOT EXISTS holder_removed AFTER DELETE ON holders
WHEN NOT EXISTS (SELECT 1 FROM holders WHERE hash = old.hash AND account = old.account) BEGIN
    UPDATE usage SET bytes = bytes - old.size WHERE account = old.account;
    DELETE FROM usage WHERE account = old.account AND bytes = 0;
END;

COMMIT;
