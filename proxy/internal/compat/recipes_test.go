package compat_test

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/proctest"
)

const (
	recipesGuidePath = "../../../docs/guides/frameworks.md"
	// visitorCount exceeds the number of tenants whose leaked connections would exhaust 1,024 descriptors.
	visitorCount = 500
	// uploadWindow outlasts the second within which the proxy uploads a commit that has no response.
	uploadWindow = 2 * time.Second
)

// A recipe is an application in testdata/recipes. It inserts the body of POST /notes into the table "notes".
type recipe struct {
	name string
	// section is the heading in the guide under which its commands are.
	section string
	// migration is the file that adds the column "author". The old release lacks it.
	migration string
	// hang is a migration that follows it and never ends, and hangFile is where it belongs.
	hangFile, hang string
	// compiled is set for a Go program.
	compiled bool
}

const endlessQuery = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n;"

var recipes = []recipe{
	{
		name: "django", section: "Django", migration: "notes/migrations/0002_author.py",
		hangFile: "notes/migrations/0003_hang.py", hang: `import time
from django.db import migrations
class Migration(migrations.Migration):
    dependencies = [("notes", "0002_author")]
    operations = [migrations.RunPython(lambda *_: time.sleep(3600))]`,
	},
	{
		name: "sqlalchemy", section: "SQLAlchemy with Alembic", migration: "migrations/versions/2_author.py",
		hangFile: "migrations/versions/3_hang.py", hang: `import time
revision, down_revision = "3", "2"
def upgrade(): time.sleep(3600)`,
	},
	{
		name: "rails", section: "Rails", migration: "db/migrate/2_add_author.rb",
		hangFile: "db/migrate/3_hang.rb", hang: `class Hang < ActiveRecord::Migration[6.1]; def up; sleep; end; end`,
	},
	{
		name: "knex", section: "Knex", migration: "migrations/2_author.js",
		hangFile: "migrations/3_hang.js", hang: `export const config = { transaction: false }; // commits the others
export const up = () => new Promise(() => {}), down = up;`,
	},
	{
		name: "php", section: "PHP with PDO", migration: "migrations/002_author.sql",
		hangFile: "migrations/003_hang.sql", hang: endlessQuery,
	},
	{
		name: "go", section: "Go with database/sql", migration: "migrations/002_author.sql",
		hangFile: "migrations/003_hang.sql", hang: endlessQuery, compiled: true,
	},
}

// TestRecipesGuideShowsTheFiles checks that each code block of the guide, except for commands, is the file that the
// line before it links to.
func TestRecipesGuideShowsTheFiles(t *testing.T) {
	guide := readFile(t, recipesGuidePath)
	blocks := regexp.MustCompile("(?s)([^\n]*)\n\n```(\\w+)\n(.*?)```").FindAllStringSubmatch(guide, -1)
	require.NotEmpty(t, blocks)
	for _, block := range blocks {
		introduction, language, code := block[1], block[2], block[3]
		if language != "sh" {
			path := find(t, `/compat/(testdata/recipes/[^)]+)\)`, introduction)
			assert.Equal(t, readFile(t, path), code, path)
		}
	}
}

// TestRecipes takes each recipe through a failed release, a good one and a rollback, while clients write notes.
func TestRecipes(t *testing.T) {
	if !*enabled {
		t.Skip("make test-compat runs it")
	}
	var binaries proctest.Binaries
	t.Cleanup(func() { assert.NoError(t, binaries.Remove()) })
	for _, r := range recipes {
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			d := newDeployment(t, binaries.Leasenode(t), r)
			current, old, hanging := d.copyRecipe(), d.copyRecipe(), d.copyRecipe()
			require.NoError(t, os.Remove(filepath.Join(old, r.migration)))
			writeFile(t, filepath.Join(hanging, r.hangFile), r.hang)

			alone := d.startReplica(old, "--idle-timeout", "1s")
			d.checkUnknownTenant()
			d.checkVisitors(alone)
			d.checkIdleStart(alone)
			d.checkExec(current)

			d.deploy(old)
			d.startReplica(old)
			w := startWriters(d)
			w.checkNoFailure("startup")
			d.crashInMigration(hanging, w)
			d.deploy(current)
			w.checkNoFailure("deployment")
			d.deploy(old)
			w.checkNoFailure("rollback")

			lost, misplaced := w.audit()
			assert.Empty(t, lost, "acknowledged notes that are not in their tenant's database")
			assert.Empty(t, misplaced, "notes in another tenant's database")
			for _, tenant := range w.tenants {
				assert.True(t, hasAuthor(d.export(tenant)), "%s was migrated", tenant)
			}
		})
	}
	t.Run("uploads", func(t *testing.T) { testUploads(t, &binaries) })
	t.Run("django content types", func(t *testing.T) {
		t.Parallel()
		d := newDeployment(t, binaries.Leasenode(t), recipes[0])
		d.startReplica(d.copyRecipe())
		require.NoError(t, errors.Join(d.addNote("customer-1", "a"), d.addNote("customer-2", "a")))
		file := d.export("customer-2") // as if another release had created it
		require.NoError(t, exec.Command("sqlite3", file, "UPDATE django_content_type SET id = id + 100").Run())
		d.database("import", "notes/customer-2", file)
		for range 10 { // reach every worker
			require.NoError(t, errors.Join(d.addNote("customer-1", "b"), d.addNote("customer-2", "b")))
		}
	})
	t.Run("control", func(t *testing.T) {
		t.Parallel()
		checkNaiveDjangoMixesTenants(newDeployment(t, binaries.Leasenode(t), recipes[0]))
	})
}

// checkNaiveDjangoMixesTenants shows that the writers and their audit detect the mistake that the guide warns of.
func checkNaiveDjangoMixesTenants(d *deployment) {
	release := d.copyRecipe()
	path := filepath.Join(release, "notes/tenants.py")
	const correct, naive = `connection.settings_dict = {**shared, "NAME": path}`, `connection.settings_dict["NAME"] = path`
	require.Contains(d.t, readFile(d.t, path), correct)
	writeFile(d.t, path, strings.Replace(readFile(d.t, path), correct, naive, 1))
	d.startReplica(release)
	polltest.Eventually(d.t, clustertest.Timeout, "a note in another tenant's database", func() bool {
		w := startWriters(d)
		w.settle()
		lost, misplaced := w.audit()
		return len(lost) > 0 && len(misplaced) > 0
	})
}

func (d *deployment) checkUnknownTenant() {
	status, err := d.post("stranger", "/notes", "")
	require.NoError(d.t, err)
	assert.Equal(d.t, http.StatusNotFound, status)
	assert.NotContains(d.t, d.database("list", "notes"), "stranger")
}

// checkVisitors checks that tenants leave nothing behind on r, which must be the only replica.
func (d *deployment) checkVisitors(r *recipeReplica) {
	const concurrency = 10
	visit := func(first, count int) {
		var group sync.WaitGroup
		for offset := range concurrency {
			group.Go(func() {
				for i := first + offset; i < first+count; i += concurrency {
					assert.NoError(d.t, d.addNote(fmt.Sprintf("customer-%d", i), "hello"))
				}
			})
		}
		group.Wait()
		r.awaitNoTenants(d.t)
	}
	const warmUp = 2 * concurrency // lets each worker open what it loads lazily
	visit(0, warmUp)
	files, bytes := r.openFiles(), r.diskBytes(d.t)
	visit(warmUp, visitorCount)
	polltest.Until(clustertest.Timeout, func() bool { return len(r.openFiles()) <= len(files) }) // the proxy reads its store
	assert.Subset(d.t, files, r.openFiles())
	assert.Equal(d.t, bytes, r.diskBytes(d.t))
	d.t.Logf("before %d tenants: %d open files, %d bytes; afterward: %d, %d",
		visitorCount, len(files), bytes, len(r.openFiles()), r.diskBytes(d.t))
}

// checkIdleStart checks that the start callback writes nothing if no migration is pending.
func (d *deployment) checkIdleStart(r *recipeReplica) {
	before := d.database("list", "notes/customer-1")
	status, err := d.post("customer-1", "/missing", "")
	require.NoError(d.t, err)
	require.Equal(d.t, http.StatusNotFound, status)
	r.awaitNoTenants(d.t)
	assert.Equal(d.t, before, d.database("list", "notes/customer-1"))
}

// checkExec runs the guide's command, which migrates a tenant to the release.
func (d *deployment) checkExec(release string) {
	require.False(d.t, hasAuthor(d.export("customer-1")))
	process := start(d.t, d.guideCommand("leasenode database exec", release, nil))
	polltest.Eventually(d.t, clustertest.Timeout, "exec to exit", func() bool { return !process.Running() })
	require.Zero(d.t, process.ExitCode())
	assert.True(d.t, hasAuthor(d.export("customer-1")))
}

// crashInMigration adds a replica whose last migration hangs, and kills it once the one before has committed.
func (d *deployment) crashInMigration(hanging string, w *writers) {
	victim := d.startReplica(hanging)
	d.unlist(victim) // it gets tenants from the others
	polltest.Eventually(d.t, clustertest.Timeout, "half a migration", func() bool {
		return slices.ContainsFunc(victim.localCopies(d.t), hasAuthor)
	})
	isStored := func() bool {
		return slices.ContainsFunc(w.tenants, func(tenant string) bool { return hasAuthor(d.export(tenant)) })
	}
	require.False(d.t, polltest.Until(uploadWindow, isStored), "half a migration is stored")
	require.NoError(d.t, victim.Kill())
	d.t.Logf("kill -9 in a migration: %d writes failed", len(w.settle()))
	require.False(d.t, isStored(), "half a migration is stored after the crash")
	w.checkNoFailure("after the recovery from kill -9")
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(content)
}

func writeFile(t *testing.T, path, content string) {
	t.Helper()
	require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
}
