/**
 * Endpoints chooses where attempts go. It stays with an endpoint as long as that serves. An endpoint
 * is not a node: behind a load balancer or a DNS name, a new connection may reach another.
 */
export declare class Endpoints {
    #private;
    readonly all: readonly string[];
    /** After this time without success, an endpoint is tried on another connection. */
    readonly redialMs: number;
    constructor(endpoints: readonly string[]);
    /** The endpoint for a first attempt. Any will do: nodes forward to the leader. */
    get current(): string;
    get byPreference(): string[];
    served(node: string): void;
    failed(node: string): void;
    overdue(node: string): void;
    /** Records that `winner` has served a call while an earlier attempt at `node` was open. */
    overtaken(node: string, winner: string): void;
    isSilent(node: string): boolean;
    /** Reports whether `node` has failed for so long that its pooled connections should be closed. */
    isStale(node: string): boolean;
}
