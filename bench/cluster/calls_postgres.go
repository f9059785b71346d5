//go:build peers && linux

package main

import (
	"context"
	"errors"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// postgresTables is the schema. It leaves free space in pages for in-place updates, and turns off compression of
// the random values.
const postgresTables = `
	create table if not exists kv (k text primary key, v bytea, version bigint default 0, expires timestamptz) with (fillfactor = 70);
	alter table kv alter v set storage external;
	create table if not exists counters (k text primary key, n bigint) with (fillfactor = 70);
	create table if not exists requests (id text primary key);
	create table if not exists locks (k text primary key, holder text, expires timestamptz);
	create table if not exists members (k text, name text, v bytea, primary key (k, name))`

// These clauses turn an insert into an upsert: orOverwrite for the kv table, and orIncrement for counters.
const (
	orOverwrite = ` on conflict (k) do update set v = excluded.v`
	orIncrement = ` on conflict (k) do update set n = counters.n + 1 returning n`
)

// A postgresStore sends prepared statements to the primary. A set or group is stored as one row per member.
type postgresStore struct{ pool *pgxpool.Pool }

var _ service = postgresStore{}

// exec runs a statement and returns errConditionFailed if no row changed.
func (s postgresStore) exec(ctx context.Context, sql string, args ...any) error {
	tag, err := s.pool.Exec(ctx, sql, args...)
	if err == nil && tag.RowsAffected() == 0 {
		return errConditionFailed
	}
	return err
}

// fetch runs a query for (name, value) rows and returns the number of rows.
func (s postgresStore) fetch(ctx context.Context, sql string, args ...any) (found int, err error) {
	rows, err := s.pool.Query(ctx, sql, args...)
	if err != nil {
		return 0, err
	}
	defer rows.Close()
	for ; rows.Next(); found++ {
		if err := rows.Scan(new(string), new([]byte)); err != nil {
			return found, err
		}
	}
	return found, rows.Err()
}

func (s postgresStore) put(ctx context.Context, key string, value []byte, _ level) error {
	return s.exec(ctx, `insert into kv values ($1, $2)`+orOverwrite, key, value)
}

func (s postgresStore) get(ctx context.Context, key string, _ level) (value []byte, err error) {
	err = s.pool.QueryRow(ctx, `select v from kv where k = $1`, key).Scan(&value)
	return value, translateNotFound(err, pgx.ErrNoRows)
}

func (s postgresStore) create(ctx context.Context, key string, value []byte) error {
	return s.exec(ctx, `insert into kv values ($1, $2) on conflict do nothing`, key, value)
}

// update locks the row if the key is hot, which is much faster under contention than optimistic retries.
func (s postgresStore) update(ctx context.Context, key string, hot bool) error {
	const write = `update kv set v = $2, version = version + 1 where k = $1`
	var old []byte
	if hot {
		return pgx.BeginFunc(ctx, s.pool, func(tx pgx.Tx) error {
			err := tx.QueryRow(ctx, `select v from kv where k = $1 for update`, key).Scan(&old)
			if err == nil {
				_, err = tx.Exec(ctx, write, key, incremented(old))
			}
			return err
		})
	}
	for {
		var version int64
		err := s.pool.QueryRow(ctx, `select v, version from kv where k = $1`, key).Scan(&old, &version)
		if err == nil {
			err = s.exec(ctx, write+` and version = $3`, key, incremented(old), version)
		}
		if err != errConditionFailed {
			return err
		}
	}
}

func (s postgresStore) touch(ctx context.Context, key string) error {
	return s.exec(ctx, `update kv set expires = now() + interval '1 hour' where k = $1`, key)
}

// locker implements a lock as a table row, because an advisory lock would not survive a failover.
func (s postgresStore) locker(name string) (func(context.Context) error, error) {
	take := func(ctx context.Context, holder string) error {
		return s.exec(ctx, `insert into locks values ($1, $2, now() + interval '30 s') on conflict do nothing`, name, holder)
	}
	release := func(ctx context.Context, holder string) error {
		return s.exec(ctx, `delete from locks where k = $1 and holder = $2`, name, holder)
	}
	return pollingLocker(take, release), nil
}

func (s postgresStore) incrementCounter(ctx context.Context, key string) (sum int64, err error) {
	err = s.pool.QueryRow(ctx, `insert into counters values ($1, 1)`+orIncrement, key).Scan(&sum)
	return sum, err
}

func (s postgresStore) putCounters(ctx context.Context, keys []string) error {
	return s.exec(ctx, `insert into counters select unnest($1::text[]), 1`, keys)
}

func (s postgresStore) incrementCounterOnce(ctx context.Context, key, request string) error {
	return s.exec(ctx, `with first as (insert into requests values ($2) on conflict do nothing returning 1)
		insert into counters select $1, 1 from first`+orIncrement, key, request)
}

func (s postgresStore) add(ctx context.Context, set string, elements ...string) error {
	return s.putGroup(ctx, set, elements, nil)
}

func (s postgresStore) remove(ctx context.Context, set, element string) error {
	return s.exec(ctx, `delete from members where k = $1 and name = $2`, set, element)
}

func (s postgresStore) contains(ctx context.Context, set, element string) (has bool, err error) {
	err = s.pool.QueryRow(ctx, `select exists (select from members where k = $1 and name = $2)`, set, element).Scan(&has)
	return has, err
}

func (s postgresStore) putMany(ctx context.Context, keys []string, value []byte) error {
	return s.exec(ctx, `insert into kv select unnest($1::text[]), $2`+orOverwrite, keys, value)
}

func (s postgresStore) putGroup(ctx context.Context, group string, names []string, value []byte) error {
	_, err := s.pool.Exec(ctx, `insert into members select $1, unnest($2::text[]), $3 on conflict do nothing`, group, names, value)
	return err
}

func (s postgresStore) getMany(ctx context.Context, keys []string) (int, error) {
	return s.fetch(ctx, `select k, v from kv where k = any($1)`, keys)
}

func (s postgresStore) listGroup(ctx context.Context, group string) (int, error) {
	return s.fetch(ctx, `select name, v from members where k = $1`, group)
}

func (s postgresStore) scan(ctx context.Context) (int, error) {
	return s.fetch(ctx, `select k, v from kv`)
}

func (postgresStore) watch(context.Context, string, func(), func([]byte)) error {
	return errors.ErrUnsupported
}
