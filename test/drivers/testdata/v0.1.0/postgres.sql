-- {"declined":"a86w4am9gfna0zyeaw67ycaj2c","expired":"4j81wce99fwj8wy1cykwfng6t0","pending":"ezb91nct7cagmcpxxcygemrrg0","replied":"4fkpf0yz6dr945xxyxh8jjrdwc","succeeded":"g8sm0ybcte6wd7tm83wed4cv94","unknown":"yj7k9bkm3bt45v31v6tna1rhw0"}
CREATE SCHEMA retryproof;
CREATE TABLE retryproof.conflicts (
    service text NOT NULL COLLATE pg_catalog."C",
    operation_id text NOT NULL COLLATE pg_catalog."C",
    shard_key bytea,
    operation text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    created_at bigint,
    detail text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    row_version bigint
)
WITH (fillfactor='60');
CREATE TABLE retryproof.idempotency_keys (
    id text NOT NULL COLLATE pg_catalog."C",
    shard_key bytea,
    expires_at bigint,
    service text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    caller text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    fingerprint text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    redacted_result bytea,
    blocked_as text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    result bytea,
    row_version bigint
);
CREATE TABLE retryproof.identities (
    name text NOT NULL COLLATE pg_catalog."C",
    value text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C"
);
CREATE TABLE retryproof.inbox (
    consumer text NOT NULL COLLATE pg_catalog."C",
    source text NOT NULL COLLATE pg_catalog."C",
    event_id text NOT NULL COLLATE pg_catalog."C",
    type text NOT NULL COLLATE pg_catalog."C",
    shard_key bytea,
    expires_at bigint,
    row_version bigint
)
WITH (fillfactor='60');
CREATE TABLE retryproof.inbox_dead_letter_parts (
    digest text NOT NULL COLLATE pg_catalog."C",
    n bigint NOT NULL,
    data bytea
);
CREATE TABLE retryproof.inbox_dead_letters (
    service text NOT NULL COLLATE pg_catalog."C",
    subscription text NOT NULL COLLATE pg_catalog."C",
    digest text NOT NULL COLLATE pg_catalog."C",
    id bytea,
    source bytea,
    message_id bytea,
    group_key bytea,
    type bytea,
    body bytea,
    parts bigint,
    headers bytea,
    sent_at bigint,
    attempts bigint,
    reason text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    dead_lettered_at bigint
);
CREATE TABLE retryproof.inbox_failures (
    consumer text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    group_key text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    body bytea,
    "position" bytea,
    crashes bigint,
    timed_out bigint,
    hurried bigint,
    verdict text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    updated_at bigint,
    lease_owner bytea,
    lease_expires_at bigint,
    attempts bigint,
    next_attempt_at bigint,
    history bytea,
    due_service bytea,
    due_queue bytea,
    due_lane bigint,
    due_at bigint,
    row_version bigint
)
WITH (fillfactor='60');
CREATE TABLE retryproof.inbox_subscriptions (
    service text NOT NULL COLLATE pg_catalog."C",
    subscriptions text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    row_version bigint
)
WITH (fillfactor='60');
CREATE TABLE retryproof.operation_claims (
    scope_id text NOT NULL COLLATE pg_catalog."C",
    endpoint text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    caller text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    idempotency_key text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    operation_id text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    fingerprint text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    state text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    lease_owner text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    lease_expires_at bigint,
    expires_at bigint,
    result_state text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    result bytea,
    prune_at bigint,
    row_version bigint
)
WITH (fillfactor='60');
CREATE TABLE retryproof.operation_definitions (
    service text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    sample_key text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    seen_at bigint,
    row_version bigint
)
WITH (fillfactor='60');
CREATE TABLE retryproof.operation_evidence (
    operation_id text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    shard_key bytea,
    kind text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    actor text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    created_at bigint,
    detail text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    quoted_at bigint,
    row_version bigint
)
WITH (fillfactor='60');
CREATE TABLE retryproof.operations (
    id text NOT NULL COLLATE pg_catalog."C",
    shard_key bytea,
    operation text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    state text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    fingerprint text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    endpoint text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    caller text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    idempotency_key text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    reference text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    input bytea,
    result bytea,
    saved_reply bytea,
    saved_state bytea,
    key_format bytea,
    trace bytea,
    ran_by bytea,
    changed_by bytea,
    created_at bigint,
    updated_at bigint,
    give_up_at bigint,
    wait_until bigint,
    expires_at bigint,
    delete_at bigint,
    prune_at bigint,
    timeout_ns bigint,
    retry_for_ns bigint,
    halted bigint,
    has_evidence bigint,
    lease_owner bytea,
    lease_expires_at bigint,
    attempts bigint,
    next_attempt_at bigint,
    history bytea,
    due_service bytea,
    due_queue bytea,
    due_lane bigint,
    due_at bigint,
    row_version bigint
);
CREATE TABLE retryproof.operator_actions (
    service text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    kind text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    name text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    target text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    outcome text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    actor text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    reason text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    operation_attempts bigint,
    created_at bigint,
    status text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    detail text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    reply bytea,
    unconfirmed bigint,
    scan_cursor text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    erased bigint,
    kept bigint,
    error_at bigint,
    lease_owner bytea,
    lease_expires_at bigint,
    attempts bigint,
    next_attempt_at bigint,
    history bytea,
    due_service bytea,
    due_queue bytea,
    due_lane bigint,
    due_at bigint,
    row_version bigint
)
WITH (fillfactor='60');
CREATE TABLE retryproof.outbox_dead_letters (
    service text NOT NULL COLLATE pg_catalog."C",
    id text NOT NULL COLLATE pg_catalog."C",
    event_id text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    group_key text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    seq bigint,
    type text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    body bytea,
    body_bytes bigint,
    at bigint,
    trace text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    headers bytea,
    attempts bigint,
    reason text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    dead_lettered_at bigint,
    shard_key bytea
);
CREATE TABLE retryproof.outbox_events (
    service text NOT NULL COLLATE pg_catalog."C",
    slot bigint NOT NULL,
    group_key text NOT NULL COLLATE pg_catalog."C",
    seq bigint NOT NULL,
    event_id text NOT NULL COLLATE pg_catalog."C",
    shard_key bytea,
    type text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    body bytea,
    body_bytes bigint,
    at bigint,
    trace text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    headers bytea,
    counted_attempts bigint,
    lease_owner bytea,
    lease_expires_at bigint,
    attempts bigint,
    next_attempt_at bigint,
    history bytea,
    due_service bytea,
    due_queue bytea,
    due_lane bigint,
    due_at bigint,
    row_version bigint
)
WITH (fillfactor='60');
ALTER TABLE retryproof.outbox_events ALTER COLUMN seq ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME retryproof.outbox_events_seq_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE retryproof.outbox_slots (
    service text NOT NULL COLLATE pg_catalog."C",
    slot bigint NOT NULL,
    lease_owner text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    lease_expires_at bigint,
    row_version bigint
)
WITH (fillfactor='60');
CREATE TABLE retryproof.queue_messages (
    subscription text NOT NULL COLLATE pg_catalog."C",
    slot bigint NOT NULL,
    group_key text NOT NULL COLLATE pg_catalog."C",
    seq bigint NOT NULL,
    event_id text NOT NULL COLLATE pg_catalog."C",
    shard_key bytea,
    type text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    body bytea,
    body_bytes bigint,
    at bigint,
    trace text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    headers bytea,
    attempts bigint,
    next_attempt_at bigint,
    receipt text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    row_version bigint
)
WITH (fillfactor='60');
ALTER TABLE retryproof.queue_messages ALTER COLUMN seq ADD GENERATED BY DEFAULT AS IDENTITY (
    SEQUENCE NAME retryproof.queue_messages_seq_seq
    START WITH 1
    INCREMENT BY 1
    NO MINVALUE
    NO MAXVALUE
    CACHE 1
);
CREATE TABLE retryproof.services (
    name text NOT NULL COLLATE pg_catalog."C",
    seen_at bigint,
    row_version bigint
)
WITH (fillfactor='60');
CREATE TABLE retryproof.work_queues (
    service text NOT NULL COLLATE pg_catalog."C",
    kind text NOT NULL COLLATE pg_catalog."C",
    name text NOT NULL COLLATE pg_catalog."C",
    paused bigint,
    rate_at bigint,
    lineage text DEFAULT ''::text NOT NULL COLLATE pg_catalog."C",
    restored_at bigint,
    closed_at bigint,
    checked_at bigint,
    beats bigint,
    beat_at bigint,
    row_version bigint
)
WITH (fillfactor='60');
INSERT INTO retryproof.conflicts VALUES ('shop', 'op_4b9a5nf3t0dpgr40s650tqr5jw', NULL, 'charge', 1777593600000000, 'webhook reported the call as SUCCEEDED, but the operation is recorded as FAILED', 1798309089896754);
INSERT INTO retryproof.idempotency_keys VALUES ('key_tt5pgarnamsmpse9yrrvebp3y9', NULL, 1780185600000000, 'shop', 'ann', '1=3e2r40j0pxk26th5fq292j92apwtg3y7', NULL, '', '\x22696e766f696365203922', 1798309089896736);
INSERT INTO retryproof.idempotency_keys VALUES ('key_pefv2tzfmjw4exz8w5pxj5cms4', NULL, 1780185600000000, 'shop', 'ann', '4=50n6vbh9bw76wdc30ed4ry6186m3e9gr,2=2ppykwxezpcpvewpcn8hg7x4chvxc5hs,1=nrk5p3j1tyvq6fqfq7yfrrs6wrb2m5c4', '\x0101c90100', '', '\x0100c9010201010a0201142f6f72646572732f376f726465722037', 1798309089896739);
INSERT INTO retryproof.idempotency_keys VALUES ('key_2n24wdangjsj8hffgqcv1pknj2', NULL, 1780185600000000, 'shop', 'ann', '3=4zzf5pmcqjk31rpdcszp5bejgkbbnaqq,2=xc262y36ww2fy14ytxpmvq64st0ec76b,1=nrk5p3j1tyvq6fqfq7yfrrs6wrb2m5c4', '\x0101c90100', '', '\x0100c9010201010a0201142f6f72646572732f376f726465722037', 1798309089896740);
INSERT INTO retryproof.identities VALUES ('format', '2');
INSERT INTO retryproof.identities VALUES ('installation', 'ins_5gc3s9w41jcjc186');
INSERT INTO retryproof.inbox VALUES ('shop/shipping', 'ins_5gc3s9w41jcjc186/shop', 'handled', 'placed', NULL, 1780185600000000, 1798309089896698);
INSERT INTO retryproof.inbox_dead_letters VALUES ('shop', 'shipping', 'msg_c4sm7egcef9aphbvq7swfhrpagad6w2z', '\x696e735f3567633373397734316a636a633138363a64656164', '\x73686f70', '\x696e735f3567633373397734316a636a633138363a64656164', '\x696e735f3567633373397734316a636a633138363a64656164', '\x706c61636564', '\x64656164', 0, '\x0763652d74696d6514323032362d30352d30315430303a30303a30305a0674656e616e740161', 1777593600000000, 1, 'malformed', 1777593600000000);
INSERT INTO retryproof.inbox_failures VALUES ('shop/shipping', 'placed:failing~msg_mexp6x047tv6s3jh6qkb0w41q4j1kyy9', 'failing', '\x6661696c696e67', '\x6661696c696e672f6661696c696e672f33', 0, 0, 0, '', 1777593600000000, NULL, NULL, 1, 1777593601000000, '\x5b7b226174223a22323032362d30352d30315430303a30303a30305a222c226572726f72223a2274727920616761696e227d5d', NULL, NULL, NULL, NULL, 1798309089896713);
INSERT INTO retryproof.inbox_subscriptions VALUES ('shop', '{"shop/shipping":[{"Types":null,"TopicID":"","SeenAt":"2026-05-01T00:00:00Z"}]}', 1798309089896731);
INSERT INTO retryproof.operation_definitions VALUES ('shop', 'charge', '3x0t78m38f21gkee9qnermj5h8', 1777593600000000, 1798309089896670);
INSERT INTO retryproof.operation_definitions VALUES ('shop route 789', '/(once)', '', 1777593600000000, 1798309089896738);
INSERT INTO retryproof.operation_evidence VALUES ('op_pw1nxqvv5rdpxbk41n263v8fha', 'resolution', NULL, 'resolution', 'shop', 1777593600000000, 'canceled before the first attempt', NULL, 1798309089896743);
INSERT INTO retryproof.operation_evidence VALUES ('op_4b9a5nf3t0dpgr40s650tqr5jw', 'conflict  SUCCEEDED', NULL, 'conflict', 'webhook', 1777593600000000, 'webhook reported the call as SUCCEEDED, but the operation is recorded as FAILED', 1777593600000000, 1798309089896754);
INSERT INTO retryproof.operations VALUES ('op_2jnrz16kn9hexm0ez9zevbd70f', NULL, '', '', '1=0a8apyne', '', '', '', '', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309089896666);
INSERT INTO retryproof.operations VALUES ('op_v9x7swa18g5x1661kr89rypw2a', NULL, 'shop/charge', 'SCHEDULED', '1=m9mqvk6gfs1qga9x2cqjeehx960ykf1d', 'charge', 'ann', 'scheduled', '', '\x7b226e616d65223a227363686564756c6564222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1777593600000000, 1777593600000000, NULL, NULL, NULL, NULL, NULL, 10000000000, 82800000000000, NULL, NULL, NULL, NULL, NULL, 1777600800000000, NULL, '\x73686f70', '\x636861726765', 17179869184, 1777600800000000, 1798309089896741);
INSERT INTO retryproof.operations VALUES ('op_pw1nxqvv5rdpxbk41n263v8fha', NULL, 'shop/charge', 'VOID', '1=1xpksq4r9wqs9vcythkzgg6gvx74y0vm', 'charge', 'ann', 'canceled', '', '\x7b226e616d65223a2263616e63656c6564222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', NULL, NULL, NULL, NULL, NULL, NULL, '\x73686f70', 1777593600000000, 1777593600000000, NULL, NULL, 1785369600000000, NULL, 1785369600000000, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309089896743);
INSERT INTO retryproof.operations VALUES ('op_j73zp8xcq6j9qjqqk0fk893jeq', NULL, 'shop/charge', 'VOID', '', 'charge', 'ann', 'voided', '', NULL, NULL, NULL, NULL, NULL, NULL, NULL, '\x3536663738323865386665663536623166346632663139643362333364643765', 1777593600000000, 1777593600000000, NULL, NULL, 1785369600000000, NULL, 1785369600000000, 10000000000, 82800000000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309089896745);
INSERT INTO retryproof.operations VALUES ('op_44aphwqr2zecjwjjfsveq80m6x', NULL, 'shop/charge', 'SUCCEEDED', '1=108vya3sdvk15my8kxw16n8wykwbw3yk', 'charge', 'ann', 'succeeded', '', '\x7b226e616d65223a22737563636565646564222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', '\x22706169642063685f73756363656564656422', NULL, NULL, NULL, NULL, NULL, '\x6266396236643835613837386361623139316161666239376336343461383030', 1777593600000000, 1777593600000000, NULL, NULL, 1785369600000000, NULL, 1785369600000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309089896747);
INSERT INTO retryproof.operations VALUES ('op_pk60z6ekg26n9scwta6d17qzsz', NULL, 'shop/charge', 'UNKNOWN', '1=3qr3f8j1jdr35d2axnej1c82wrnn0tm2', 'charge', 'ann', 'unknown', '', '\x7b226e616d65223a22756e6b6e6f776e222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', NULL, NULL, NULL, NULL, NULL, '\x3939633635633162326365613061633036646563376234373966346530613439', '\x3939633635633162326365613061633036646563376234373966346530613439', 1777593600000000, 1777593600000000, NULL, NULL, NULL, NULL, NULL, 10000000000, 82800000000000, NULL, NULL, NULL, NULL, NULL, 1777593600000000, '\x5b7b226174223a22323032362d30352d30315430303a30303a30305a222c226572726f72223a22636f6e6e656374696f6e206c6f7374227d5d', '\x73686f70', '\x636861726765', 3877663348, 1777593600000000, 1798309089896751);
INSERT INTO retryproof.operations VALUES ('op_f0z76dz05ck122svnt2x5mctfs', NULL, 'shop/charge', 'UNKNOWN', '1=3bb61w0rv488144dsfeaqggcgfg5gqx5', 'charge', 'ann', 'replied', '', '\x7b226e616d65223a227265706c696564222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', NULL, '\x7b227265706c79223a22496d4e6f58334a6c634778705a575169227d', '\x535543434545444544', NULL, NULL, '\x6534383532663130373239626231323830373732323565626362323034663266', '\x6534383532663130373239626231323830373732323565626362323034663266', 1777593600000000, 1777593600000000, NULL, NULL, NULL, NULL, NULL, 10000000000, 82800000000000, NULL, NULL, NULL, NULL, NULL, 1777593600000000, '\x5b7b226174223a22323032362d30352d30315430303a30303a30305a222c226572726f72223a22746865206f7065726174696f6e2773206f7574636f6d6520636f756c64206e6f74206265207265636f72646564202872657472792077697468207468652073616d65206b6579293a207472616e73616374696f6e20726f6c6c6564206261636b2062656361757365206f6620616e206572726f7220696e206170706c69636174696f6e20636f64653a20636f6e6e656374696f6e206c6f7374227d5d', '\x73686f70', '\x636861726765', 3877663348, 1777593600000000, 1798309089896753);
INSERT INTO retryproof.operations VALUES ('op_4b9a5nf3t0dpgr40s650tqr5jw', NULL, 'shop/charge', 'FAILED', '1=d584ebak5are5ge6kjztn4qy1m0s5w2a', 'charge', 'ann', 'declined', '', '\x7b226e616d65223a226465636c696e6564222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', '\x7b22636f6465223a22636172645f6465636c696e6564222c226d657373616765223a226465636c696e6564227d', NULL, NULL, NULL, NULL, NULL, '\x3231666330373737616661613532616139326566346464356564306635656564', 1777593600000000, 1777593600000000, NULL, NULL, 1785369600000000, NULL, 1785369600000000, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309089896754);
INSERT INTO retryproof.operations VALUES ('op_vk7yrx9zxkkxkmskz9xvm4fb08', NULL, 'shop/charge', 'PENDING', '1=jhdkjyat6km3drh6m73f79pfk1jkwrb7', 'charge', 'ann', 'pending', '', '\x7b226e616d65223a2270656e64696e67222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', NULL, NULL, NULL, NULL, NULL, '\x6565663633326239663735613839663265333038333265303063346462313066', NULL, 1777593600000000, 1777593600000000, NULL, NULL, NULL, NULL, NULL, 10000000000, 82800000000000, NULL, NULL, '\x6565663633326239663735613839663265333038333265303063346462313066', 1777593610000000, NULL, NULL, NULL, '\x73686f70', '\x636861726765', 17179869184, 1777593610000000, 1798309089896755);
INSERT INTO retryproof.outbox_dead_letters VALUES ('shop', 'unsendable', 'unsendable', 'unsendable', 4, 'placed', '\x756e73656e6461626c65', 10, 1777593600000000, '', '\x0674656e616e740161', 1, 'too large', 1777593600000000, NULL);
INSERT INTO retryproof.outbox_events VALUES ('shop', 40, 'unsent', 6, 'unsent', NULL, 'placed', '\x756e73656e74', 6, 1777593600000000, '', '\x0674656e616e740161', 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309089896735);
INSERT INTO retryproof.outbox_slots VALUES ('shop', 21, '', NULL, 1798309089896695);
INSERT INTO retryproof.outbox_slots VALUES ('shop', 39, '', NULL, 1798309089896695);
INSERT INTO retryproof.outbox_slots VALUES ('shop', 51, '', NULL, 1798309089896695);
INSERT INTO retryproof.outbox_slots VALUES ('shop', 48, '', NULL, 1798309089896724);
INSERT INTO retryproof.outbox_slots VALUES ('shop', 20, '', NULL, 1798309089896733);
INSERT INTO retryproof.queue_messages VALUES ('shop/shipping', 51, 'failing', 3, 'failing', NULL, 'placed', '\x6661696c696e67', 7, 1777593600000000, '', '\x0763652d74696d6514323032362d30352d30315430303a30303a30305a0674656e616e740161', 1, 1777593601000000, '', 1798309089896714);
INSERT INTO retryproof.queue_messages VALUES ('shop/shipping', 20, 'queued', 4, 'queued', NULL, 'placed', '\x717565756564', 6, 1777593600000000, '', '\x0763652d74696d6514323032362d30352d30315430303a30303a30305a0674656e616e740161', 0, NULL, '', 1798309089896731);
INSERT INTO retryproof.services VALUES ('shop', 1777593600000000, 1798309089896662);
INSERT INTO retryproof.work_queues VALUES ('shop', 'operation', 'charge', 0, NULL, '', NULL, NULL, NULL, 0, NULL, 1798309089896657);
INSERT INTO retryproof.work_queues VALUES ('shop', 'outbox', 'shop', 0, NULL, '', NULL, NULL, NULL, 0, NULL, 1798309089896658);
INSERT INTO retryproof.work_queues VALUES ('shop', 'subscription', 'shipping', 0, NULL, '', NULL, NULL, NULL, 0, NULL, 1798309089896660);
INSERT INTO retryproof.work_queues VALUES ('shop', '', '', 0, NULL, '7723660444464880428/1', NULL, NULL, NULL, 0, NULL, 1798309089896664);
SELECT pg_catalog.setval('retryproof.outbox_events_seq_seq', 6, true);
SELECT pg_catalog.setval('retryproof.queue_messages_seq_seq', 4, true);
ALTER TABLE ONLY retryproof.conflicts
    ADD CONSTRAINT conflicts_pkey PRIMARY KEY (service, operation_id);
ALTER TABLE ONLY retryproof.idempotency_keys
    ADD CONSTRAINT idempotency_keys_pkey PRIMARY KEY (id);
ALTER TABLE ONLY retryproof.identities
    ADD CONSTRAINT identities_pkey PRIMARY KEY (name);
ALTER TABLE ONLY retryproof.inbox_dead_letter_parts
    ADD CONSTRAINT inbox_dead_letter_parts_pkey PRIMARY KEY (digest, n);
ALTER TABLE ONLY retryproof.inbox_dead_letters
    ADD CONSTRAINT inbox_dead_letters_pkey PRIMARY KEY (service, subscription, digest);
ALTER TABLE ONLY retryproof.inbox_failures
    ADD CONSTRAINT inbox_failures_pkey PRIMARY KEY (consumer, id);
ALTER TABLE ONLY retryproof.inbox
    ADD CONSTRAINT inbox_pkey PRIMARY KEY (consumer, source, event_id, type);
ALTER TABLE ONLY retryproof.inbox_subscriptions
    ADD CONSTRAINT inbox_subscriptions_pkey PRIMARY KEY (service);
ALTER TABLE ONLY retryproof.operation_claims
    ADD CONSTRAINT operation_claims_pkey PRIMARY KEY (scope_id);
ALTER TABLE ONLY retryproof.operation_definitions
    ADD CONSTRAINT operation_definitions_pkey PRIMARY KEY (service, name);
ALTER TABLE ONLY retryproof.operation_evidence
    ADD CONSTRAINT operation_evidence_pkey PRIMARY KEY (operation_id, name);
ALTER TABLE ONLY retryproof.operations
    ADD CONSTRAINT operations_pkey PRIMARY KEY (id);
ALTER TABLE ONLY retryproof.operator_actions
    ADD CONSTRAINT operator_actions_pkey PRIMARY KEY (service, id);
ALTER TABLE ONLY retryproof.outbox_dead_letters
    ADD CONSTRAINT outbox_dead_letters_pkey PRIMARY KEY (service, id);
ALTER TABLE ONLY retryproof.outbox_events
    ADD CONSTRAINT outbox_events_pkey PRIMARY KEY (service, slot, group_key, seq, event_id);
ALTER TABLE ONLY retryproof.outbox_slots
    ADD CONSTRAINT outbox_slots_pkey PRIMARY KEY (service, slot);
ALTER TABLE ONLY retryproof.queue_messages
    ADD CONSTRAINT queue_messages_pkey PRIMARY KEY (subscription, slot, group_key, seq, event_id);
ALTER TABLE ONLY retryproof.services
    ADD CONSTRAINT services_pkey PRIMARY KEY (name);
ALTER TABLE ONLY retryproof.work_queues
    ADD CONSTRAINT work_queues_pkey PRIMARY KEY (service, kind, name);
CREATE INDEX retryproof_idempotency_keys_expiry ON retryproof.idempotency_keys USING btree (expires_at, id) WHERE (expires_at IS NOT NULL);
CREATE INDEX retryproof_inbox_dead_letters_age ON retryproof.inbox_dead_letters USING btree (service, subscription, dead_lettered_at, digest) WHERE (service IS NOT NULL);
CREATE INDEX retryproof_inbox_expiry ON retryproof.inbox USING btree (expires_at, consumer, source, event_id, type) WHERE (expires_at IS NOT NULL);
CREATE INDEX retryproof_inbox_failures_age ON retryproof.inbox_failures USING btree (updated_at, consumer, id) WHERE (updated_at IS NOT NULL);
CREATE INDEX retryproof_operation_claims_prune ON retryproof.operation_claims USING btree (prune_at, scope_id) WHERE (prune_at IS NOT NULL);
CREATE INDEX retryproof_operation_evidence_quotes ON retryproof.operation_evidence USING btree (quoted_at, operation_id, name) WHERE (quoted_at IS NOT NULL);
CREATE INDEX retryproof_operations_due ON retryproof.operations USING btree (due_service, due_queue, due_lane, due_at, id) WHERE (due_service IS NOT NULL);
CREATE INDEX retryproof_operations_prune ON retryproof.operations USING btree (prune_at, id) WHERE (prune_at IS NOT NULL);
CREATE INDEX retryproof_operator_actions_due ON retryproof.operator_actions USING btree (due_service, due_queue, due_lane, due_at, service, id) WHERE (due_service IS NOT NULL);
CREATE INDEX retryproof_operator_actions_errors ON retryproof.operator_actions USING btree (error_at, service, id) WHERE (error_at IS NOT NULL);
CREATE INDEX retryproof_outbox_dead_letters_age ON retryproof.outbox_dead_letters USING btree (service, dead_lettered_at, id) WHERE (service IS NOT NULL);
