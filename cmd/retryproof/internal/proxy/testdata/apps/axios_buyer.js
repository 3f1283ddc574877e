import axios from "axios";
import axiosRetry, { exponentialDelay, isRetryableError } from "axios-retry";

import { buy } from "./buyer.js";

const client = axios.create({ proxy: false });
axiosRetry(client, {
  retries: 1000,
  retryCondition: isRetryableError, // network errors, 429 and 5xx, for any method
  retryDelay: (count, error) => exponentialDelay(Math.min(count, 2), error),
});

await buy("axios", process.env.SHOP, process.env.TEST, async (method, url, headers, data) => {
  const response = await client.request({ method, url, headers, data }).catch((error) => error.response);
  return { status: response.status, body: response.data, retries: response.config["axios-retry"].retryCount };
});
