package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/proxy"
)

const keptWarning = "the tenant serves again, and importing that file would discard its writes from now on"

func (a *app) databaseExecCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "exec SERVICE/KEY [flags] -- COMMAND ARG...",
		Short: "Run a command on a tenant's database",
		Long: `Run a console, a management command or a migration on an existing tenant. COMMAND receives
the path of its database in LEASENODE_DATABASE, and LEASENODE_KEY and LEASENODE_EPOCH as in
the headers of a request. If it has a fixed path instead, name that in --sqlite-link.

The tenant's owner hands it over, as for an import. New requests wait, and then get 503.
If another command has the tenant, this one waits for it, up to --timeout plus the rest of
its lease.

If COMMAND exits with 0, its changes are stored together. Otherwise none is. If the lease is
lost or the upload fails, the database is kept in a file, which the error names. A COMMAND that
has never read the database counts as failed, because it may have changed another file.

The terminal, signals and the exit code are passed on as by "leasenode lock".`,
		Example: `  leasenode database exec notes/acme --sqlite s3://bucket/notes -- sh -c 'exec sqlite3 "$LEASENODE_DATABASE"'
  leasenode database exec notes/acme --sqlite s3://bucket/notes -- python manage.py migrate`,
	}
	url := storeFlag(cmd)
	link := cmd.Flags().String("sqlite-link", "",
		"make this path a symbolic link to the database, for a COMMAND that has a fixed path")
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		if cmd.ArgsLenAtDash() != 1 || len(args) < 2 {
			return usagef("database exec requires SERVICE/KEY -- COMMAND [ARG...]")
		}
		key, command := args[0], args[1:]
		if err := supervisor.CheckExecutable(command[0]); err != nil {
			return a.commandExit(err)
		}
		if *link != "" { // before the tenant is taken from its owner
			waiting, cancel := a.withTimeoutPlus(ctx, holder.DefaultTTL) // as for a command that has the key
			unlock, err := proxy.LockLink(waiting, *link)
			cancel()
			if err != nil {
				return err
			}
			defer unlock()
		}
		a.queueDiagnostics(a.printDropped) // a stalled terminal must not keep the tenant
		store, err := openStoreOf(ctx, *url, key)
		if err != nil {
			return err
		}
		defer store.Close()
		if err := store.CheckExists(ctx); err != nil {
			return err
		}
		return a.commandExit(a.withCluster(func(c clusterClient) error {
			ttl, err := a.bind(ctx, c, store)
			if err != nil {
				return err
			}
			err = store.CheckTenant(ctx, key)
			if errors.Is(err, proxy.ErrNoData) {
				return fmt.Errorf(`%w; check the key, or run "leasenode database import" first`, err)
			}
			if err != nil {
				return err
			}
			return a.takeOver(ctx, c, key, ttl, byHandover, func(l *holder.Lease) error {
				return a.editDatabase(ctx, store, l, execution{a.execCommand(l, ttl, command), *link})
			})
		}))
	})
	return cmd
}

func (a *app) execCommand(l *holder.Lease, ttl time.Duration, args []string) supervisor.Command {
	_, name, _ := strings.Cut(l.Key(), "/")
	epoch := strconv.FormatUint(l.Epoch(), 10)
	return supervisor.Command{
		Args:   args,
		Env:    append(slices.Clone(a.env), envName("key")+"="+name, envName("epoch")+"="+epoch),
		Stdin:  a.stdin,
		Stdout: a.stdout,
		Stderr: a.stderr,
		Margin: ttl / takeOverMarginShare,
		Grace:  ttl / takeOverMarginShare / 2,
		Name:   a.name,
		Print:  func(format string, args ...any) { a.notice("leasenode: "+format, args...) },
	}
}

// execution is the command of "database exec".
type execution struct {
	supervisor.Command
	link string // where it expects the database, or empty
}

// editDatabase runs command on the database of l, and stores its changes if it succeeds.
func (a *app) editDatabase(ctx context.Context, store *proxy.Store, l *holder.Lease, command execution) error {
	restoring, finish := a.showProgress(ctx, "restoring")
	edit, err := store.BeginEdit(restoring, l)
	finish()
	if err != nil {
		return err
	}
	defer edit.Close()
	if command.link != "" {
		if err := edit.Link(command.link); err != nil {
			return err
		}
	}
	command.Env = append(command.Env, envName("database")+"="+edit.Path())
	if a.onTerminal() {
		command.Print("%s is unavailable until the command exits; its changes are stored only then, and only if it exits with 0",
			l.Key())
		a.flushDiagnostics() // ahead of the command's own output
	}

	// From here on, signals go to the command.
	ctx = context.WithoutCancel(ctx)
	a.signals.Subscribe()
	err = edit.Run(ctx, func() error {
		_, err := command.Run(l, &a.signals)
		return err
	})
	if _, exited := errors.AsType[*supervisor.ExitError](err); exited {
		command.Print("the command has failed, so none of its changes to %s are stored", l.Key())
		if hint := edit.Hint(); hint != "" {
			command.Print("%s", hint)
		}
		// A console can exit so because of one mistyped statement. In a loop, the files would only pile up.
		if a.onTerminal() && edit.HasChanges() {
			if path, err := edit.Keep(); err == nil {
				command.Print("they are kept in %s (%s)", path, keptWarning)
			}
		}
		return err
	}

	if _, stopped := errors.AsType[*supervisor.StoppedError](err); stopped && !edit.HasChanges() {
		return err
	}
	changed := false
	if err == nil {
		storing, stopWatching := a.cancelOnSignal(ctx, 0)
		storing, finish := a.showProgress(storing, "storing the changes")
		changed, err = edit.Store(storing)
		finish()
		if caught := stopWatching(); caught != 0 && err != nil {
			err = fmt.Errorf("the upload was ended by a signal (%v): %w", caught, err)
		}
	}
	// The local copy is then not the command's result, so it is no use to keep it.
	if errors.Is(err, proxy.ErrLinkReplaced) || errors.Is(err, proxy.ErrUnused) {
		return fmt.Errorf("none of the command's changes to %s are stored: %w", l.Key(), err)
	}
	if err != nil {
		path, keepErr := edit.Keep()
		if keepErr != nil {
			return fmt.Errorf("%w; cannot keep the database either: %v", err, keepErr)
		}
		return fmt.Errorf("%w; the database with the command's changes so far is kept in %s (%s)", err, path, keptWarning)
	}
	if changed && a.onTerminal() {
		command.Print("stored the changes to %s", l.Key())
	}
	return nil
}
