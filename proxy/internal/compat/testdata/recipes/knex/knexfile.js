export const configFor = (filename) => ({
  client: 'better-sqlite3',
  connection: { filename },
  useNullAsDefault: true,
  // Accept a tenant that a newer release has migrated.
  migrations: { disableMigrationsListValidation: true },
});

export default configFor(process.env.LEASENODE_DATABASE);
