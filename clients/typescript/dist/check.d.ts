/** Rejects options that there are not. */
export declare function checkNames<T extends object>(options: T, known: readonly (keyof T & string)[]): void;
/** Returns a text of 1 to `most` bytes without control characters. */
export declare function checkText(field: string, value: unknown, most: number): string;
export declare function checkKey(key: unknown): string;
export declare function checkOwner(owner: unknown): string;
export declare function checkClusterId(id: unknown): string;
/** Returns an epoch as it is sent. Numbers are refused: they are not exact beyond 2^53. */
export declare function checkEpoch(epoch: unknown): string;
/** Returns a whole number of milliseconds. */
export declare function checkMs(field: string, value: unknown, least: number, most: number): number;
export declare const maxTTLMs = 86400000;
export declare function checkTTL(ttlMs: unknown): number;
/** Returns how long something may take: what timers can do, or Infinity. */
export declare function checkTimeout(field: string, value: unknown): number;
/** Returns attributes, all of them strings. Their sizes are checked by the cluster. */
export declare function checkAttributes(attributes: unknown): Record<string, string>;
