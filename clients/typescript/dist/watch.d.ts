import { type WatchOptions } from './client.js';
import { type Transport } from './transport.js';
import type { WatchMessage } from './types.js';
/** Watches keys, at one node after the other. */
export declare function watch(transport: Transport, options: WatchOptions): AsyncGenerator<WatchMessage, void>;
