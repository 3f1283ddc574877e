-- {"declined":"6pw29n7srvpb4z150dagcjg8cm","expired":"084rafsqkrdx15rkh1zs6wwptg","pending":"by36a440f2qvvn67b9x11g1qfm","replied":"6v81fhsjn7jax8g91y06t2gvzc","succeeded":"t63zw2jb070gg6cmnvwew97f6g","unknown":"016zqwf702x73d82t11mztb028"}
CREATE TABLE retryproof_idempotency_keys (
  id TEXT NOT NULL,
  shard_key BLOB,
  expires_at INTEGER,
  service TEXT NOT NULL DEFAULT '',
  caller TEXT NOT NULL DEFAULT '',
  fingerprint TEXT NOT NULL DEFAULT '',
  redacted_result BLOB,
  blocked_as TEXT NOT NULL DEFAULT '',
  result BLOB,
  row_version INTEGER,
  PRIMARY KEY (id)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_idempotency_keys VALUES ('key_2n24wdangjsj8hffgqcv1pknj2', NULL, 1780185600000000, 'shop', 'ann', '3=4zzf5pmcqjk31rpdcszp5bejgkbbnaqq,2=xc262y36ww2fy14ytxpmvq64st0ec76b,1=nrk5p3j1tyvq6fqfq7yfrrs6wrb2m5c4', X'0101c90100', '', X'0100c9010201010a0201142f6f72646572732f376f726465722037', 1798309088408095);
INSERT INTO retryproof_idempotency_keys VALUES ('key_pefv2tzfmjw4exz8w5pxj5cms4', NULL, 1780185600000000, 'shop', 'ann', '4=50n6vbh9bw76wdc30ed4ry6186m3e9gr,2=2ppykwxezpcpvewpcn8hg7x4chvxc5hs,1=nrk5p3j1tyvq6fqfq7yfrrs6wrb2m5c4', X'0101c90100', '', X'0100c9010201010a0201142f6f72646572732f376f726465722037', 1798309088408094);
INSERT INTO retryproof_idempotency_keys VALUES ('key_tt5pgarnamsmpse9yrrvebp3y9', NULL, 1780185600000000, 'shop', 'ann', '1=3e2r40j0pxk26th5fq292j92apwtg3y7', NULL, '', X'22696e766f696365203922', 1798309088408091);
CREATE INDEX retryproof_idempotency_keys_expiry ON retryproof_idempotency_keys (expires_at, id) WHERE expires_at IS NOT NULL;
CREATE TABLE retryproof_operation_claims (
  scope_id TEXT NOT NULL,
  endpoint TEXT NOT NULL DEFAULT '',
  caller TEXT NOT NULL DEFAULT '',
  idempotency_key TEXT NOT NULL DEFAULT '',
  operation_id TEXT NOT NULL DEFAULT '',
  fingerprint TEXT NOT NULL DEFAULT '',
  state TEXT NOT NULL DEFAULT '',
  lease_owner TEXT NOT NULL DEFAULT '',
  lease_expires_at INTEGER,
  expires_at INTEGER,
  result_state TEXT NOT NULL DEFAULT '',
  result BLOB,
  prune_at INTEGER,
  row_version INTEGER,
  PRIMARY KEY (scope_id)
) STRICT, WITHOUT ROWID;
CREATE INDEX retryproof_operation_claims_prune ON retryproof_operation_claims (prune_at, scope_id) WHERE prune_at IS NOT NULL;
CREATE TABLE retryproof_operations (
  id TEXT NOT NULL,
  shard_key BLOB,
  operation TEXT NOT NULL DEFAULT '',
  state TEXT NOT NULL DEFAULT '',
  fingerprint TEXT NOT NULL DEFAULT '',
  endpoint TEXT NOT NULL DEFAULT '',
  caller TEXT NOT NULL DEFAULT '',
  idempotency_key TEXT NOT NULL DEFAULT '',
  reference TEXT NOT NULL DEFAULT '',
  input BLOB,
  result BLOB,
  saved_reply BLOB,
  saved_state BLOB,
  key_format BLOB,
  trace BLOB,
  ran_by BLOB,
  changed_by BLOB,
  created_at INTEGER,
  updated_at INTEGER,
  give_up_at INTEGER,
  wait_until INTEGER,
  expires_at INTEGER,
  delete_at INTEGER,
  prune_at INTEGER,
  timeout_ns INTEGER,
  retry_for_ns INTEGER,
  halted INTEGER,
  has_evidence INTEGER,
  lease_owner BLOB,
  lease_expires_at INTEGER,
  attempts INTEGER,
  next_attempt_at INTEGER,
  history BLOB,
  due_service BLOB,
  due_queue BLOB,
  due_lane INTEGER,
  due_at INTEGER,
  row_version INTEGER,
  PRIMARY KEY (id)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_operations VALUES ('op_2jnrz16kn9hexm0ez9zevbd70f', NULL, '', '', '1=0a8apyne', '', '', '', '', NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309088408021);
INSERT INTO retryproof_operations VALUES ('op_44aphwqr2zecjwjjfsveq80m6x', NULL, 'shop/charge', 'SUCCEEDED', '1=108vya3sdvk15my8kxw16n8wykwbw3yk', 'charge', 'ann', 'succeeded', '', X'7b226e616d65223a22737563636565646564222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', X'22706169642063685f73756363656564656422', NULL, NULL, NULL, NULL, NULL, X'3839373533346564363566336431666537303962386466653036633437373534', 1777593600000000, 1777593600000000, NULL, NULL, 1785369600000000, NULL, 1785369600000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309088408102);
INSERT INTO retryproof_operations VALUES ('op_4b9a5nf3t0dpgr40s650tqr5jw', NULL, 'shop/charge', 'FAILED', '1=d584ebak5are5ge6kjztn4qy1m0s5w2a', 'charge', 'ann', 'declined', '', X'7b226e616d65223a226465636c696e6564222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', X'7b22636f6465223a22636172645f6465636c696e6564222c226d657373616765223a226465636c696e6564227d', NULL, NULL, NULL, NULL, NULL, X'3466616130316436663834623963386166653530366666383132333431363132', 1777593600000000, 1777593600000000, NULL, NULL, 1785369600000000, NULL, 1785369600000000, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309088408109);
INSERT INTO retryproof_operations VALUES ('op_f0z76dz05ck122svnt2x5mctfs', NULL, 'shop/charge', 'UNKNOWN', '1=3bb61w0rv488144dsfeaqggcgfg5gqx5', 'charge', 'ann', 'replied', '', X'7b226e616d65223a227265706c696564222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', NULL, X'7b227265706c79223a22496d4e6f58334a6c634778705a575169227d', X'535543434545444544', NULL, NULL, X'3830326631373864646533376639616637363330323934303562303731383330', X'3830326631373864646533376639616637363330323934303562303731383330', 1777593600000000, 1777593600000000, NULL, NULL, NULL, NULL, NULL, 10000000000, 82800000000000, NULL, NULL, NULL, NULL, NULL, 1777593600000000, X'5b7b226174223a22323032362d30352d30315430303a30303a30305a222c226572726f72223a22746865206f7065726174696f6e2773206f7574636f6d6520636f756c64206e6f74206265207265636f72646564202872657472792077697468207468652073616d65206b6579293a207472616e73616374696f6e20726f6c6c6564206261636b2062656361757365206f6620616e206572726f7220696e206170706c69636174696f6e20636f64653a20636f6e6e656374696f6e206c6f7374227d5d', X'73686f70', X'636861726765', 3877663348, 1777593600000000, 1798309088408108);
INSERT INTO retryproof_operations VALUES ('op_j73zp8xcq6j9qjqqk0fk893jeq', NULL, 'shop/charge', 'VOID', '', 'charge', 'ann', 'voided', '', NULL, NULL, NULL, NULL, NULL, NULL, NULL, X'6135383263373936616233393931313632396333386164393439616630313961', 1777593600000000, 1777593600000000, NULL, NULL, 1785369600000000, NULL, 1785369600000000, 10000000000, 82800000000000, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309088408100);
INSERT INTO retryproof_operations VALUES ('op_pk60z6ekg26n9scwta6d17qzsz', NULL, 'shop/charge', 'UNKNOWN', '1=3qr3f8j1jdr35d2axnej1c82wrnn0tm2', 'charge', 'ann', 'unknown', '', X'7b226e616d65223a22756e6b6e6f776e222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', NULL, NULL, NULL, NULL, NULL, X'3662303437383234383630366165343335623135306430376461613863653034', X'3662303437383234383630366165343335623135306430376461613863653034', 1777593600000000, 1777593600000000, NULL, NULL, NULL, NULL, NULL, 10000000000, 82800000000000, NULL, NULL, NULL, NULL, NULL, 1777593600000000, X'5b7b226174223a22323032362d30352d30315430303a30303a30305a222c226572726f72223a22636f6e6e656374696f6e206c6f7374227d5d', X'73686f70', X'636861726765', 3877663348, 1777593600000000, 1798309088408106);
INSERT INTO retryproof_operations VALUES ('op_pw1nxqvv5rdpxbk41n263v8fha', NULL, 'shop/charge', 'VOID', '1=1xpksq4r9wqs9vcythkzgg6gvx74y0vm', 'charge', 'ann', 'canceled', '', X'7b226e616d65223a2263616e63656c6564222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', NULL, NULL, NULL, NULL, NULL, NULL, X'73686f70', 1777593600000000, 1777593600000000, NULL, NULL, 1785369600000000, NULL, 1785369600000000, NULL, NULL, NULL, 1, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309088408098);
INSERT INTO retryproof_operations VALUES ('op_v9x7swa18g5x1661kr89rypw2a', NULL, 'shop/charge', 'SCHEDULED', '1=m9mqvk6gfs1qga9x2cqjeehx960ykf1d', 'charge', 'ann', 'scheduled', '', X'7b226e616d65223a227363686564756c6564222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1777593600000000, 1777593600000000, NULL, NULL, NULL, NULL, NULL, 10000000000, 82800000000000, NULL, NULL, NULL, NULL, NULL, 1777600800000000, NULL, X'73686f70', X'636861726765', 17179869184, 1777600800000000, 1798309088408096);
INSERT INTO retryproof_operations VALUES ('op_vk7yrx9zxkkxkmskz9xvm4fb08', NULL, 'shop/charge', 'PENDING', '1=jhdkjyat6km3drh6m73f79pfk1jkwrb7', 'charge', 'ann', 'pending', '', X'7b226e616d65223a2270656e64696e67222c2263656e7473223a3330302c226974656d73223a5b22746561222c22c3bc225d7d', NULL, NULL, NULL, NULL, NULL, X'6332666630303731663761363664333637333065343638383362306135666337', NULL, 1777593600000000, 1777593600000000, NULL, NULL, NULL, NULL, NULL, 10000000000, 82800000000000, NULL, NULL, X'6332666630303731663761363664333637333065343638383362306135666337', 1777593610000000, NULL, NULL, NULL, X'73686f70', X'636861726765', 17179869184, 1777593610000000, 1798309088408110);
CREATE INDEX retryproof_operations_due ON retryproof_operations (due_service, due_queue, due_lane, due_at, id) WHERE due_service IS NOT NULL;
CREATE INDEX retryproof_operations_prune ON retryproof_operations (prune_at, id) WHERE prune_at IS NOT NULL;
CREATE TABLE retryproof_operation_evidence (
  operation_id TEXT NOT NULL,
  name TEXT NOT NULL,
  shard_key BLOB,
  kind TEXT NOT NULL DEFAULT '',
  actor TEXT NOT NULL DEFAULT '',
  created_at INTEGER,
  detail TEXT NOT NULL DEFAULT '',
  quoted_at INTEGER,
  row_version INTEGER,
  PRIMARY KEY (operation_id, name)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_operation_evidence VALUES ('op_4b9a5nf3t0dpgr40s650tqr5jw', 'conflict  SUCCEEDED', NULL, 'conflict', 'webhook', 1777593600000000, 'webhook reported the call as SUCCEEDED, but the operation is recorded as FAILED', 1777593600000000, 1798309088408109);
INSERT INTO retryproof_operation_evidence VALUES ('op_pw1nxqvv5rdpxbk41n263v8fha', 'resolution', NULL, 'resolution', 'shop', 1777593600000000, 'canceled before the first attempt', NULL, 1798309088408098);
CREATE INDEX retryproof_operation_evidence_quotes ON retryproof_operation_evidence (quoted_at, operation_id, name) WHERE quoted_at IS NOT NULL;
CREATE TABLE retryproof_conflicts (
  service TEXT NOT NULL,
  operation_id TEXT NOT NULL,
  shard_key BLOB,
  operation TEXT NOT NULL DEFAULT '',
  created_at INTEGER,
  detail TEXT NOT NULL DEFAULT '',
  row_version INTEGER,
  PRIMARY KEY (service, operation_id)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_conflicts VALUES ('shop', 'op_4b9a5nf3t0dpgr40s650tqr5jw', NULL, 'charge', 1777593600000000, 'webhook reported the call as SUCCEEDED, but the operation is recorded as FAILED', 1798309088408109);
CREATE TABLE retryproof_operation_definitions (
  service TEXT NOT NULL,
  name TEXT NOT NULL,
  sample_key TEXT NOT NULL DEFAULT '',
  seen_at INTEGER,
  row_version INTEGER,
  PRIMARY KEY (service, name)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_operation_definitions VALUES ('shop', 'charge', 'x2rnwm6ycn820z6b4spc48chyw', 1777593600000000, 1798309088408025);
INSERT INTO retryproof_operation_definitions VALUES ('shop route 789', '/(once)', '', 1777593600000000, 1798309088408093);
CREATE TABLE retryproof_work_queues (
  service TEXT NOT NULL,
  kind TEXT NOT NULL,
  name TEXT NOT NULL,
  paused INTEGER,
  rate_at INTEGER,
  lineage TEXT NOT NULL DEFAULT '',
  restored_at INTEGER,
  closed_at INTEGER,
  checked_at INTEGER,
  beats INTEGER,
  beat_at INTEGER,
  row_version INTEGER,
  PRIMARY KEY (service, kind, name)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_work_queues VALUES ('shop', 'operation', 'charge', 0, NULL, '', NULL, NULL, NULL, 0, NULL, 1798309088408014);
INSERT INTO retryproof_work_queues VALUES ('shop', 'outbox', 'shop', 0, NULL, '', NULL, NULL, NULL, 0, NULL, 1798309088408015);
INSERT INTO retryproof_work_queues VALUES ('shop', 'subscription', 'shipping', 0, NULL, '', NULL, NULL, NULL, 0, NULL, 1798309088408017);
CREATE TABLE retryproof_operator_actions (
  service TEXT NOT NULL,
  id TEXT NOT NULL,
  kind TEXT NOT NULL DEFAULT '',
  name TEXT NOT NULL DEFAULT '',
  target TEXT NOT NULL DEFAULT '',
  outcome TEXT NOT NULL DEFAULT '',
  actor TEXT NOT NULL DEFAULT '',
  reason TEXT NOT NULL DEFAULT '',
  operation_attempts INTEGER,
  created_at INTEGER,
  status TEXT NOT NULL DEFAULT '',
  detail TEXT NOT NULL DEFAULT '',
  reply BLOB,
  unconfirmed INTEGER,
  scan_cursor TEXT NOT NULL DEFAULT '',
  erased INTEGER,
  kept INTEGER,
  error_at INTEGER,
  lease_owner BLOB,
  lease_expires_at INTEGER,
  attempts INTEGER,
  next_attempt_at INTEGER,
  history BLOB,
  due_service BLOB,
  due_queue BLOB,
  due_lane INTEGER,
  due_at INTEGER,
  row_version INTEGER,
  PRIMARY KEY (service, id)
) STRICT, WITHOUT ROWID;
CREATE INDEX retryproof_operator_actions_due ON retryproof_operator_actions (due_service, due_queue, due_lane, due_at, service, id) WHERE due_service IS NOT NULL;
CREATE INDEX retryproof_operator_actions_errors ON retryproof_operator_actions (error_at, service, id) WHERE error_at IS NOT NULL;
CREATE TABLE retryproof_services (
  name TEXT NOT NULL,
  seen_at INTEGER,
  row_version INTEGER,
  PRIMARY KEY (name)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_services VALUES ('shop', 1777593600000000, 1798309088408019);
CREATE TABLE retryproof_outbox_events (
  service TEXT NOT NULL,
  slot INTEGER NOT NULL,
  group_key TEXT NOT NULL,
  seq INTEGER NOT NULL,
  event_id TEXT NOT NULL,
  shard_key BLOB,
  type TEXT NOT NULL DEFAULT '',
  body BLOB,
  body_bytes INTEGER,
  at INTEGER,
  trace TEXT NOT NULL DEFAULT '',
  headers BLOB,
  counted_attempts INTEGER,
  lease_owner BLOB,
  lease_expires_at INTEGER,
  attempts INTEGER,
  next_attempt_at INTEGER,
  history BLOB,
  due_service BLOB,
  due_queue BLOB,
  due_lane INTEGER,
  due_at INTEGER,
  row_version INTEGER,
  PRIMARY KEY (service, slot, group_key, seq, event_id)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_outbox_events VALUES ('shop', 40, 'unsent', 1798309088408089, 'unsent', NULL, 'placed', X'756e73656e74', 6, 1777593600000000, '', X'0674656e616e740161', 0, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, 1798309088408090);
CREATE TABLE retryproof_outbox_slots (
  service TEXT NOT NULL,
  slot INTEGER NOT NULL,
  lease_owner TEXT NOT NULL DEFAULT '',
  lease_expires_at INTEGER,
  row_version INTEGER,
  PRIMARY KEY (service, slot)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_outbox_slots VALUES ('shop', 20, '', NULL, 1798309088408088);
INSERT INTO retryproof_outbox_slots VALUES ('shop', 21, '', NULL, 1798309088408050);
INSERT INTO retryproof_outbox_slots VALUES ('shop', 39, '', NULL, 1798309088408050);
INSERT INTO retryproof_outbox_slots VALUES ('shop', 48, '', NULL, 1798309088408079);
INSERT INTO retryproof_outbox_slots VALUES ('shop', 51, '', NULL, 1798309088408050);
CREATE TABLE retryproof_outbox_dead_letters (
  service TEXT NOT NULL,
  id TEXT NOT NULL,
  event_id TEXT NOT NULL DEFAULT '',
  group_key TEXT NOT NULL DEFAULT '',
  seq INTEGER,
  type TEXT NOT NULL DEFAULT '',
  body BLOB,
  body_bytes INTEGER,
  at INTEGER,
  trace TEXT NOT NULL DEFAULT '',
  headers BLOB,
  attempts INTEGER,
  reason TEXT NOT NULL DEFAULT '',
  dead_lettered_at INTEGER,
  shard_key BLOB,
  PRIMARY KEY (service, id)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_outbox_dead_letters VALUES ('shop', 'unsendable', 'unsendable', 'unsendable', 1798309088408074, 'placed', X'756e73656e6461626c65', 10, 1777593600000000, '', X'0674656e616e740161', 1, 'too large', 1777593600000000, NULL);
CREATE INDEX retryproof_outbox_dead_letters_age ON retryproof_outbox_dead_letters (service, dead_lettered_at, id) WHERE service IS NOT NULL;
CREATE TABLE retryproof_queue_messages (
  subscription TEXT NOT NULL,
  slot INTEGER NOT NULL,
  group_key TEXT NOT NULL,
  seq INTEGER NOT NULL,
  event_id TEXT NOT NULL,
  shard_key BLOB,
  type TEXT NOT NULL DEFAULT '',
  body BLOB,
  body_bytes INTEGER,
  at INTEGER,
  trace TEXT NOT NULL DEFAULT '',
  headers BLOB,
  attempts INTEGER,
  next_attempt_at INTEGER,
  receipt TEXT NOT NULL DEFAULT '',
  row_version INTEGER,
  PRIMARY KEY (subscription, slot, group_key, seq, event_id)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_queue_messages VALUES ('shop/shipping', 20, 'queued', 1798309088408085, 'queued', NULL, 'placed', X'717565756564', 6, 1777593600000000, '', X'0763652d74696d6514323032362d30352d30315430303a30303a30305a0674656e616e740161', 0, NULL, '', 1798309088408086);
INSERT INTO retryproof_queue_messages VALUES ('shop/shipping', 51, 'failing', 1798309088408047, 'failing', NULL, 'placed', X'6661696c696e67', 7, 1777593600000000, '', X'0763652d74696d6514323032362d30352d30315430303a30303a30305a0674656e616e740161', 1, 1777593601000000, '', 1798309088408069);
CREATE TABLE retryproof_inbox_subscriptions (
  service TEXT NOT NULL,
  subscriptions TEXT NOT NULL DEFAULT '',
  row_version INTEGER,
  PRIMARY KEY (service)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_inbox_subscriptions VALUES ('shop', '{"shop/shipping":[{"Types":null,"TopicID":"","SeenAt":"2026-05-01T00:00:00Z"}]}', 1798309088408086);
CREATE TABLE retryproof_inbox (
  consumer TEXT NOT NULL,
  source TEXT NOT NULL,
  event_id TEXT NOT NULL,
  type TEXT NOT NULL,
  shard_key BLOB,
  expires_at INTEGER,
  row_version INTEGER,
  PRIMARY KEY (consumer, source, event_id, type)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_inbox VALUES ('shop/shipping', 'ins_h2exrydd1znpvzb0/shop', 'handled', 'placed', NULL, 1780185600000000, 1798309088408053);
CREATE INDEX retryproof_inbox_expiry ON retryproof_inbox (expires_at, consumer, source, event_id, type) WHERE expires_at IS NOT NULL;
CREATE TABLE retryproof_inbox_dead_letters (
  service TEXT NOT NULL,
  subscription TEXT NOT NULL,
  digest TEXT NOT NULL,
  id BLOB,
  source BLOB,
  message_id BLOB,
  group_key BLOB,
  type BLOB,
  body BLOB,
  parts INTEGER,
  headers BLOB,
  sent_at INTEGER,
  attempts INTEGER,
  reason TEXT NOT NULL DEFAULT '',
  dead_lettered_at INTEGER,
  PRIMARY KEY (service, subscription, digest)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_inbox_dead_letters VALUES ('shop', 'shipping', 'msg_4mmtdsbvzr4kwdw45448s6sreratetgv', X'696e735f6832657872796464317a6e70767a62303a64656164', X'73686f70', X'696e735f6832657872796464317a6e70767a62303a64656164', X'696e735f6832657872796464317a6e70767a62303a64656164', X'706c61636564', X'64656164', 0, X'0763652d74696d6514323032362d30352d30315430303a30303a30305a0674656e616e740161', 1777593600000000, 1, 'malformed', 1777593600000000);
CREATE INDEX retryproof_inbox_dead_letters_age ON retryproof_inbox_dead_letters (service, subscription, dead_lettered_at, digest) WHERE service IS NOT NULL;
CREATE TABLE retryproof_inbox_dead_letter_parts (
  digest TEXT NOT NULL,
  n INTEGER NOT NULL,
  data BLOB,
  PRIMARY KEY (digest, n)
) STRICT, WITHOUT ROWID;
CREATE TABLE retryproof_inbox_failures (
  consumer TEXT NOT NULL,
  id TEXT NOT NULL,
  group_key TEXT NOT NULL DEFAULT '',
  body BLOB,
  position BLOB,
  crashes INTEGER,
  timed_out INTEGER,
  hurried INTEGER,
  verdict TEXT NOT NULL DEFAULT '',
  updated_at INTEGER,
  lease_owner BLOB,
  lease_expires_at INTEGER,
  attempts INTEGER,
  next_attempt_at INTEGER,
  history BLOB,
  due_service BLOB,
  due_queue BLOB,
  due_lane INTEGER,
  due_at INTEGER,
  row_version INTEGER,
  PRIMARY KEY (consumer, id)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_inbox_failures VALUES ('shop/shipping', 'placed:failing~msg_caa01njree92sjqhsbgg9x5h0827kvdq', 'failing', X'6661696c696e67', X'6661696c696e672f6661696c696e672f31373938333039303838343038303437', 0, 0, 0, '', 1777593600000000, NULL, NULL, 1, 1777593601000000, X'5b7b226174223a22323032362d30352d30315430303a30303a30305a222c226572726f72223a2274727920616761696e227d5d', NULL, NULL, NULL, NULL, 1798309088408068);
CREATE INDEX retryproof_inbox_failures_age ON retryproof_inbox_failures (updated_at, consumer, id) WHERE updated_at IS NOT NULL;
CREATE TABLE retryproof_identities (
  name TEXT NOT NULL,
  value TEXT NOT NULL DEFAULT '',
  PRIMARY KEY (name)
) STRICT, WITHOUT ROWID;
INSERT INTO retryproof_identities VALUES ('format', '2');
INSERT INTO retryproof_identities VALUES ('installation', 'ins_h2exrydd1znpvzb0');
