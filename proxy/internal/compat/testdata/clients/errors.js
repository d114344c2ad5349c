// The application has responded that it does not know the session.
export class SessionLost extends Error {}
