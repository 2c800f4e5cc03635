/** The absolute path of the program `waybill`. Loading this module throws if there is none. */
export declare const path: string;
