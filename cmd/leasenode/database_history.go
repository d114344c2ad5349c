package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/leasenode/leasenode/proxy"
)

// This file has the output of "leasenode database list" for one tenant.

// uploadTimeLayout is for times in UTC. "export --at" takes it.
const uploadTimeLayout = "2006-01-02T15:04:05.000Z"

func (a *app) listHistory(ctx context.Context, store *proxy.Store, floors proxy.Floors, key string) error {
	history, err := store.History(ctx, floors, key)
	if len(history.Versions) == 0 && err != nil {
		return err
	}
	versions := [][]string{{"VERSION", "WRITTEN"}}
	for _, v := range history.Versions {
		row := []string{v.Version.String(), v.Time.Format(uploadTimeLayout)}
		if v.Stray {
			row = append(row, "stray")
		}
		versions = append(versions, row)
	}
	periods := [][]string{{"EXACT FROM", "UNTIL"}}
	for _, p := range history.Periods {
		until := "now"
		if !p.Until.IsZero() {
			until = p.Until.Format(uploadTimeLayout)
		}
		periods = append(periods, []string{p.From.Format(uploadTimeLayout), until})
	}
	return errors.Join(a.show(history, func(w io.Writer) {
		writeColumns(w, versions)
		fmt.Fprintln(w)
		writeColumns(w, periods)
	}), err)
}

// parseRange returns the request for the values of --since and --until, which may be empty.
func (a *app) parseRange(since, until string) (req proxy.UploadsRequest, err error) {
	now := time.Now().In(a.zone)
	if since != "" {
		req.Since, err = parsePast("--since", since, now)
	}
	if until != "" && err == nil {
		req.Until, err = parsePast("--until", until, now)
	}
	if err == nil && until != "" && req.Until.Before(req.Since) {
		err = usagef("--until %q is before --since %q", until, since)
	}
	return req, err
}

// listUploads prints each upload as soon as it is known, so the columns have fixed widths.
func (a *app) listUploads(ctx context.Context, store *proxy.Store, req proxy.UploadsRequest) error {
	const row = "%-20v  %-24s  %12s  %12s  %12s\n"
	cell := func(bytes int64) string {
		if bytes == 0 {
			return "-"
		}
		return strconv.FormatInt(bytes, 10)
	}
	listed := false
	corrupt, err := store.Uploads(ctx, req, func(u proxy.StoredUpload) error {
		defer func() { listed = true }()
		return a.show(u, func(w io.Writer) {
			if !listed {
				fmt.Fprintf(w, row, "VERSION", "WRITTEN", "UPLOAD BYTES", "USED BYTES", "CHANGE")
			}
			change := "-"
			if u.Change != nil {
				change = fmt.Sprintf("%+d", *u.Change)
			}
			fmt.Fprintf(w, row, u.Version, u.Time.Format(uploadTimeLayout), cell(u.Bytes), cell(u.UsedBytes), change)
		})
	})
	for _, name := range corrupt {
		a.notice("warning: %s is corrupt, so its uploads are not listed", name)
	}
	if err == nil && !listed {
		a.notice("the store has no upload from %s to %s; a time without a zone is local; "+
			"without --since and --until, the command shows which times the store has",
			req.Since.UTC().Format(uploadTimeLayout), cmp.Or(req.Until, time.Now()).UTC().Format(uploadTimeLayout))
	}
	return err
}
